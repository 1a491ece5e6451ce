"""The admin and the portal show an endpoint's payload versions, and keep an operator's pin."""

import pytest

from tests.support.pages.portal import text_of
from webhooks_app import endpoints, event_type

from .editing import create, editor, portal

__all__ = ["editor", "portal"]


def convert(name, data, source, target):
    return data


@pytest.fixture
def endpoint(db, configure):
    configure(PAYLOAD_CONVERTER=f"{__name__}.convert")
    event_type("order.paid", version=3)
    event_type("order.sent")
    event_type("user.new", version=2)
    return create(events=["order.*"])


def test_details_show_the_versions(editor, endpoint):
    url = editor.url.replace("settings/", "?period=24h").removesuffix("?tab=settings")
    assert "envelope Event versions order.paid: version 3 of 3 Signature" in text_of(editor.client.get(url))
    endpoints.pin(endpoint, "order.paid", 2)
    expected = "Payload version Pinned to 2026-10-01 Event versions order.paid: version 2 of 3 Signature"
    assert expected in text_of(editor.client.get(url))


@pytest.mark.parametrize(
    ("change", "version"),
    [
        ({"description": "Changed"}, 2),
        ({"format": "raw"}, 2),
        ({"api_version": "latest"}, 3),
        ({"api_version": ""}, None),
    ],
)
def test_only_the_version_field_changes_the_pin(editor, endpoint, change, version):
    endpoints.pin(endpoint, "order.paid", 2)
    pinned = editor.save(**change).pinned_versions
    assert (pinned and pinned.get("order.paid").schema) == version


@pytest.mark.parametrize("change", [{"description": "Changed"}, {"format": "raw"}])
def test_pin_of_one_type_is_shown_and_kept(editor, endpoint, change):
    endpoints.pin(endpoint, "order.paid", 2, only=True)
    url = editor.url.replace("settings/", "?period=24h").removesuffix("?tab=settings")
    assert "envelope Event versions order.paid: version 2 of 3" in text_of(editor.client.get(url))
    assert "Always use the newest version" not in editor.client.get(editor.url).text
    pinned = editor.save(**change).pinned_versions
    assert (pinned.types, pinned.get("order.paid").schema) == ({"order.paid"}, 2)
