"""The portal and the admin edit and preview filters."""

from typing import Any

import pytest
from django.db import transaction

from tests.portal.test_endpoint_form import Editor, editor, portal
from webhooks_app import emit, event_types
from webhooks_app.models import Endpoint
from webhooks_app.worker import inline

__all__ = ["editor", "portal"]


def record(name: str = "order.paid", total: int = 100, **options: Any) -> None:
    with transaction.atomic():
        emit(name, {"total": total, "email": "a@example.com"}, **{"tenant": "acme", **options})
    inline.fan_out()


def test_filter_is_saved_changed_and_removed(editor: Editor) -> None:
    editor.add(filter='{"data.paid": 1}', channels="eu, us\r\n7")
    saved = editor.save()
    assert (saved.filter, saved.channels, saved.revision) == ({"data.paid": 1}, ["eu", "us", "7"], 1)
    assert editor.save(filter='{"data.paid": true}').filter["data.paid"] is True
    assert "data.a/$in: must be a list" in editor.edit(filter='{"data.a": {"$in": 1}}').text
    assert "line 1, column 2" in editor.edit(filter="{'a'}").text
    saved = editor.save(filter="", channels="")
    assert (saved.filter, saved.channels) == (None, None)


def test_preview_uses_the_owners_events_and_saves_nothing(editor: Editor) -> None:
    record(channels=["eu"])
    record()
    record(total=5, subject="<b>small</b>")
    record(tenant="other")
    record(environment="test")
    record("user.created")
    preview = {"filter": '{"data.total": 100}', "preview_filter": "1"}
    assert "match: 2 of 3" in editor.add(url="", **preview).text
    assert "&lt;b&gt;small" in editor.add(**preview).text
    assert not Endpoint.objects.exists()
    editor.add()
    assert "match: 1 of 3" in editor.edit(channels="eu", **preview).text
    assert Endpoint.objects.get().filter is None


def test_preview_hides_personal_fields_and_sensitive_types(
    portal: Editor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_types, "_types", {})
    event_types.event_type("order.paid", personal=["email"])
    event_types.event_type("order.flagged", permission="fraud:read")
    record()
    record("order.flagged")
    assert "match: 0 of 1" in portal.add(filter='{"data.email": {"$exists": true}}', preview_filter="1").text
