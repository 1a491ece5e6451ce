"""The page on which a customer tries and switches payload versions."""

import json
from html import unescape

import pytest

from tests.support.pages import rows
from tests.support.pages.portal import text_of
from tests.support.renamed_fields import NEW, deploy
from webhooks_app import endpoints, event_type
from webhooks_app.models import AuditEntry

from .editing import create, receiver

__all__ = ["receiver"]
SWITCH = {"event_type": "order.paid", "version": "2", "seen": "1"}


@pytest.fixture
def endpoint(db, configure):
    deploy(2, configure)
    return create(events=["order.*"], event_versions={"order.paid": 1})


def url(endpoint):
    return f"/portal/{endpoint.public_id}/versions/"


def read_version(endpoint):
    return endpoints.get(endpoint).event_versions["order.paid"]


def test_page_shows_what_the_endpoint_would_receive(visitor, endpoint):
    event_type("order.secret", version=2, permission="secrets:read")
    event_type("user.made", version=2)
    text = unescape(text_of(visitor("jo@acme").get(url(endpoint))))
    assert all(part in text for part in ("Version 1 In use", '"total"', '"amount"', "Switch to version 2"))
    assert not any(part in text for part in ("buyer@", "order.secret", "user.made", "Switch to version 1"))


def test_tab_is_shown_only_if_a_type_has_several_versions(visitor, endpoint):
    client = visitor("jo@acme")
    assert url(endpoint) in client.get(f"/portal/{endpoint.public_id}/").text
    endpoints.update(endpoint, event_types=["user.*"])
    assert url(endpoint) not in client.get(f"/portal/{endpoint.public_id}/").text
    assert "only one version" in text_of(client.get(url(endpoint)))


def test_switch_is_audited_once_if_it_is_submitted_twice(visitor, endpoint):
    client = visitor("jo@acme")
    assert [client.post(url(endpoint), SWITCH).status_code for _ in range(2)] == [302, 302]
    assert read_version(endpoint) == 2
    entry = AuditEntry.objects.get(action="webhook.updated")
    assert (entry.actor_kind, entry.details["event_versions"]) == ("user", {"order.paid": 2})


def test_stale_page_does_not_undo_another_switch(visitor, endpoint):
    event_type("order.sent", version=3, previous_schemas={1: {"type": "object"}, 2: {"type": "object"}})
    endpoints.update(endpoint, event_versions={"order.sent": 3})
    response = visitor("jo@acme").post(url(endpoint), {**SWITCH, "event_type": "order.sent"})
    assert response.status_code == 409
    assert endpoints.get(endpoint).event_versions["order.sent"] == 3


@pytest.mark.parametrize(("user", "status"), [("jo@acme!", 403), ("jo@other", 404)])
def test_reader_and_other_tenant_cannot_switch(visitor, endpoint, user, status):
    client = visitor(user)
    text = text_of(client.get(url(endpoint)))
    assert ("Version 2" in text, "Switch to" in text, "Send example" in text) == (status == 403, False, False)
    assert client.post(url(endpoint), SWITCH).status_code == status
    assert read_version(endpoint) == 1


def test_project_can_withhold_the_choice(visitor, endpoint, configure):
    configure(PORTAL_OPTIONS=["headers"])
    client = visitor("jo@acme")
    assert "Switch to" not in text_of(client.get(url(endpoint)))
    assert client.post(url(endpoint), SWITCH).status_code == 403


@pytest.mark.parametrize(
    "change", [{"version": "9"}, {"version": "x"}, {"version": ""}, {"event_type": "\0"}]
)
def test_invalid_choice_is_rejected(visitor, endpoint, change):
    assert visitor("jo@acme").post(url(endpoint), SWITCH | change).status_code in (400, 404)
    assert read_version(endpoint) == 1


def test_version_that_cannot_be_sent_is_marked(visitor, endpoint, configure):
    configure(PAYLOAD_CONVERTER=None)
    text = text_of(visitor("jo@acme").get(url(endpoint)))
    assert "cannot yet convert" in text
    assert text.count("Send example") == 1


def test_fields_that_a_version_lacks_are_named_before_the_switch(visitor, endpoint):
    endpoints.update(endpoint, filter={"data.total": "1"})
    text = unescape(text_of(visitor("jo@acme").get(url(endpoint))))
    assert 'The payload filter tests the field "total", which is not in version 2 of "order.paid".' in text


def test_example_is_sent_and_shown_without_a_switch(visitor, configure, receiver):
    deploy(2, configure)
    options = {"events": ["order.*"], "event_versions": {"order.paid": 1}}
    endpoint = rows.registered(url=receiver.url("acme"), tenant_id="acme", **options).endpoint
    values = {"webhook": endpoint.public_id, "event_type": "order.paid", "version": "2"}
    response = visitor("jo@acme").post("/portal/events/example/", values, follow=True)
    assert json.loads(receiver.at("acme")[-1].body)["data"] == NEW
    assert '"amount"' in unescape(text_of(response))
    assert url(endpoint) in response.text
    assert read_version(endpoint) == 1
