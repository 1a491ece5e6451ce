"""While the MySQL outbox is stopped, other events still work, and its own get a temporary error."""

import json
from contextlib import contextmanager

import pytest
from django.conf import settings
from django.contrib.auth.models import User
from django.db import connections
from django.test import Client, override_settings

from tests.compat.client import Api, create_key
from tests.support.api.rows import subscription
from tests.support.pipeline.driving import run_pipeline
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import endpoints
from webhooks_app.models import Attempt, Delivery, Event

from .shop import SHOP, execute, sent

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


class OutboxOnly:
    """The admin needs Django's own apps, whose tables are not in the MySQL database."""

    def allow_migrate(self, db, app_label, **hints):
        return False if db == SHOP and app_label in ("auth", "contenttypes") else None


@pytest.fixture(scope="module", autouse=True)
def _router(shop):
    """This override must end before that of `shop`, or it would restore that one's settings."""
    with override_settings(DATABASE_ROUTERS=[OutboxOnly(), *settings.DATABASE_ROUTERS]):
        yield


@pytest.fixture
def isolation(shop):
    """These tests do not depend on the isolation level."""


@pytest.fixture(autouse=True)
def _shop_first(configure):
    configure(OUTBOX_DATABASES=[SHOP, "default"], PULL_ENDPOINTS=True)


@contextmanager
def stopped(server):
    server.kill()
    try:
        yield
    finally:
        server.start()
        connections[SHOP].close()
        execute("SET GLOBAL time_zone = '+09:00'")


def emit_in(alias, count=1):
    return [ref.id for _ in range(count) for ref in emit_for("acme", using=alias)]


def test_other_events_are_sent_and_pulled(server, receiver, clock):
    pushed = EndpointFactory(tenant_id="acme")
    endpoint, _, token = endpoints.create_pull(["*"], "acme")
    endpoints.pause(pushed.public_id)
    own = emit_in(SHOP, 6)
    run_pipeline()

    def pull(limit):
        messages = Api(token)("POST", f"webhooks/{endpoint.public_id}/pull", {"limit": limit})["data"]
        endpoints.ack(endpoint, [message["id"] for message in messages])
        return [json.loads(message["body"])["id"] for message in messages]

    with stopped(server):
        others = emit_in("default", 2)
        endpoints.resume(pushed.public_id)
        run_pipeline()
        assert sorted(event["id"] for event in sent(receiver, pushed)) == sorted(others)
        assert pull(2) == others
    clock.advance(minutes=1)
    run_pipeline()
    assert sorted(event["id"] for event in sent(receiver, pushed)) == sorted(own + others)
    assert sorted(pull(10)) == sorted(own)
    assert set(Attempt.objects.values_list("error", flat=True)) == {""}


def test_events_are_read_and_listed(server, receiver):
    endpoint = EndpointFactory(tenant_id="acme")
    # A search then also reads the IDs of topic records, which are in the outboxes.
    endpoints.update(endpoint.public_id, format="cloudevents")
    subscription()
    [own] = emit_in(SHOP)
    [other] = emit_in("default")
    run_pipeline()
    [own_in_outbox] = emit_in(SHOP)
    [other_in_outbox] = emit_in("default")
    api = Api(create_key(), raise_request_exception=False)
    staff = Client()
    staff.force_login(User.objects.create_superuser("boss"))
    deliveries = {row.event.public_id: row for row in Delivery.objects.select_related("event")}
    with stopped(server):
        for event_id in (own, own, own_in_outbox):  # The second request starts without a connection.
            response = api.request("GET", f"events/{event_id}")
            assert response.status_code == 503
            assert response.json()["code"] == "unavailable"
            assert "temporarily unavailable" in response.json()["detail"]
        assert api.request("POST", f"deliveries/{deliveries[own].public_id}/resend", {}).status_code == 503
        assert api.request("POST", f"events/{own}/cancel", {}).status_code in (409, 503)
        for event_id in (other, other_in_outbox):
            assert api("GET", f"events/{event_id}")["data"] is not None
        assert {event["id"] for event in api("GET", "events")["data"]} == {own, other}
        assert [row["event_id"] for row in api("GET", f"deliveries?q={other}")["data"]] == [other]
        assert api("GET", "deliveries?q=unknown-1")["data"] == []
        path = f"webhooks/{endpoint.public_id}"
        for listing in ("deliveries", "attempts", "missed", "health", "status"):
            api("GET", f"{path}/{listing}")
        api("GET", f"events/{own}/evidence")
        api("POST", f"deliveries/{deliveries[other].public_id}/resend", {})

        pages = ["", "event/", "delivery/", "delivery/?q=unknown-1", f"endpoint/{endpoint.pk}/change/"]
        pages += [f"delivery/{row.pk}/change/" for row in deliveries.values()]
        pages += [f"attempt/{attempt.pk}/change/" for attempt in Attempt.objects.all()]
        pages += ["outboxentry/", "outboxentry/?database=default"]
        for page in pages:
            assert staff.get(f"/admin/webhooks_app/{page}", follow=True).status_code == 200, page
        for event in Event.objects.all():
            page = staff.get(f"/admin/webhooks_app/event/{event.pk}/change/")
            assert ("temporarily unavailable" in page.text) == (event.public_id == own)
