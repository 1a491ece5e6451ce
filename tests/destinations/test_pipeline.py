"""Broker endpoints in the delivery pipeline: registration, batching, recording and replay."""

from typing import Any

import pytest
from django.db import transaction
from django.test import Client
from django.urls import reverse
from standardwebhooks import WebhookAsymmetric

from tests.support.actions.builders import tenant
from webhooks_app import emit, endpoints
from webhooks_app.actions.deliveries.attempt import resend, send_test
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.destinations import memory
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Attempt, Delivery, Endpoint, OutboxEntry
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _memory(settings: Any) -> None:
    chosen = {"DEV_RECEIVERS": True, "DESTINATIONS": ["memory"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **chosen}


def registered(url: str = "memory://localhost/orders", **values: Any) -> Endpoint:
    return register_endpoint(tenant(), {"url": url, "events": ["*"], **values}).endpoint


def emit_many(count: int) -> None:
    with transaction.atomic():
        for number in range(count):
            emit("order.paid", {"n": number}, tenant="acme", owner=("order", str(number % 3)))


def test_events_reach_a_broker_as_cloudevents():
    endpoint = registered()
    assert (endpoint.kind, endpoint.format) == ("memory", "cloudevents")
    emit_many(30)
    inline.run()
    records = memory.records_in("orders")
    assert len(records) == 30
    assert {each.media_type for each in records} == {"application/cloudevents+json"}
    assert {each.key for each in records} == {"order/0", "order/1", "order/2"}
    attempt = Attempt.objects.filter(endpoint=endpoint).first()
    assert attempt is not None
    assert (attempt.status, attempt.http_status, attempt.signature[:3]) == ("succeeded", None, "v1,")
    assert attempt.reply_body
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}


def test_official_library_verifies_v2a():
    endpoint = registered(signing=["v2a"])
    emit_many(1)
    inline.run()
    (record,) = memory.records_in("orders")
    library = WebhookAsymmetric(endpoint.public_id, list(endpoints.public_keys(endpoint)))
    library.verify(record.body, dict(record.headers))


@pytest.mark.parametrize("ordering", ["fifo", "subject"])
def test_order_is_kept(ordering: str):
    registered(ordering=ordering)
    emit_many(30)
    inline.run()
    by_key: dict[str, list[str]] = {}
    for record in memory.records_in("orders"):
        by_key.setdefault(record.key, []).append(record.id)
    assert len(by_key) == (1 if ordering == "fifo" else 3)
    assert all(ids == sorted(ids) for ids in by_key.values())


def test_manual_retry_has_a_new_deduplication_id():
    endpoint = registered()
    emit_many(1)
    inline.run()
    resend(tenant(), Delivery.objects.get())
    for _ in range(2):
        replay(tenant(), endpoint, event_ids=[Delivery.objects.get().event.public_id])
        inline.run()
    records = memory.records_in("orders")
    assert {each.id for each in records} == {records[0].unique}
    assert len({each.unique for each in records}) == 4
    assert send_test(tenant(), endpoint).status == "succeeded"


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("memory://localhost/orders?wat=1", "has the unknown option wat"),
        ("kafka://localhost/orders", "must start with"),
        ("memory://10.0.0.1/orders", "must be a name"),
    ],
)
def test_invalid_url_is_rejected(url: str, expected: str):
    with pytest.raises(InvalidRequest, match=expected):
        registered(url)


def test_login_is_encrypted_and_not_sent_to_another_server():
    login = {"username": "shop", "password": "hunter2"}
    endpoint = registered(authentication={"login": login})
    assert "hunter2" not in str(endpoint.authentication)
    with pytest.raises(InvalidRequest, match="password"):
        update_endpoint(tenant(), endpoint, {"url": "memory://other.localhost/orders"})
    moved = update_endpoint(
        tenant(), endpoint, {"url": "https://a.localhost/", "authentication": None, "retarget_pending": True}
    ).endpoint
    assert moved.kind == "https"
    with pytest.raises(InvalidRequest, match="login"):
        update_endpoint(tenant(), moved, {"authentication": {"login": login}})


def test_the_admin_shows_an_event_in_the_form_that_was_sent(admin_client: Client):
    registered()
    emit_many(1)
    inline.run()
    page = admin_client.get(reverse("admin:webhooks_app_delivery_change", args=[Delivery.objects.get().pk]))
    assert "specversion" in page.text.partition("<b>Request</b>")[2]
    OutboxEntry.objects.all().delete()
    assert "webhook-signature" in admin_client.get(page.wsgi_request.path).text.partition("<b>Request</b>")[2]
