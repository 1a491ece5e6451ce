"""Untrusted names cannot inject control sequences or extra lines into command output."""

import pytest
from django.utils import timezone

from tests.support.actions.builders import make_endpoint
from tests.support.commands import run
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.exceptions import ActionError
from webhooks_app.models import Endpoint, OutboxEntry
from webhooks_app.net import guard

pytestmark = pytest.mark.django_db

# This clears the screen, starts a new line and reverses the text direction.
HOSTILE = "acme\x1b[2J\x9b2J\rok\nFORGED \u202eline"
OPERATOR = operator("command", "test")


def check(text: str) -> None:
    """Assert that the output contains the name in escaped form."""
    lines = text.split("\n")
    assert "\\u001b[2J" in text
    assert all(part.isprintable() for line in lines for part in line.split("\t"))
    assert not any(line.startswith("FORGED") for line in lines)


def test_api_key_list_is_escaped() -> None:
    create_api_key(OPERATOR, scope="tenant", scope_id=HOSTILE, permissions=["webhooks:read"], name=HOSTILE)
    listed = run("webhooks_apikey", "list").out
    check(listed)
    assert (listed.count("\n"), listed.count("\t")) == (1, 6)


def test_doctor_output_is_escaped(monkeypatch: pytest.MonkeyPatch, network: None) -> None:
    """Rows may have been written without the app's validation."""
    monkeypatch.setattr(guard, "look_up", lambda host, timeout: ("93.184.216.34",))
    now = timezone.now()
    OutboxEntry.objects.create(
        event_id=HOSTILE, type="a.b", body=b"{}", occurred_at=now, recorded_at=now, set_aside_at=now
    )
    Endpoint.objects.filter(pk=make_endpoint().pk).update(public_id=HOSTILE[:32], url=f"https://{HOSTILE}/")
    check(run("webhooks_doctor").out)


def test_error_message_is_escaped() -> None:
    check(ActionError(f"there is no {HOSTILE}", fix=f"Take {HOSTILE} out.").full_message)
