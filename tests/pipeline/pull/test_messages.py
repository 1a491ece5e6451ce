"""The messages that a pull returns, and the IDs that an acknowledgment accepts."""

from datetime import UTC, datetime, timedelta

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from standardwebhooks import Webhook, WebhookAsymmetric

from tests.support.api.client import UncheckedApi
from tests.support.pipeline.pulling import Consumer, make_api, numbers, send
from webhooks_app import broadcast, endpoints
from webhooks_app.core.ids import delivery_id
from webhooks_app.destinations import secret_resolver
from webhooks_app.extensions import SignatureScheme
from webhooks_app.models import Attempt, Delivery, EndpointSecret
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
SECRET_STORE = {}


def resolve_secret(reference):
    return SECRET_STORE.get(reference.path)


class BrokenScheme(SignatureScheme):
    name = "broken"

    def sign(self, request, keys):
        if b"unsignable" in request.body:
            raise KeyError("field")
        return {"X-Signed": "yes"}


@pytest.fixture(autouse=True)
def pull_endpoints(configure):
    configure(
        PULL_ENDPOINTS=True, STATIC_HOSTS={"receiver.example": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"]
    )


def test_broadcast_reaches_pull_endpoints():
    consumers = {tenant: Consumer(tenant) for tenant in ("acme", "globex")}
    unsubscribed = endpoints.create_pull(["invoice.*"], "initech").endpoint
    with transaction.atomic():
        broadcast("order.terms_changed", {"n": 7})
    run_jobs()
    inline.run()

    event_ids = set()
    for tenant, consumer in consumers.items():
        (message,) = consumer.pull()
        event = Webhook(consumer.secret).verify(message["body"], message["headers"])
        assert (event["type"], event["tenant_id"], event["data"]) == ("order.terms_changed", tenant, {"n": 7})
        assert consumer.ack([message]) == [message["id"]]
        assert consumer.count() == (0, 0, 0)
        event_ids.add(event["id"])
    assert len(event_ids) == 2
    assert endpoints.pull(unsubscribed) == []


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"format": "cloudevents"},
        {"signing": ["v1", "sha256"], "headers": [{"name": "X-Team", "value": "a"}]},
    ],
)
def test_headers_and_body_are_those_of_a_push(receiver, options):
    consumer = Consumer(secret=SECRET, **options)
    endpoints.create("https://receiver.example/", ["order.*"], "acme", secret=SECRET, **options)
    send('é\u2028"')

    (message,) = consumer.pull()

    (request,) = receiver.requests
    assert message["body"].encode() == request.body
    assert list(message["headers"]) == [name for name, _ in request.headers]
    different = {name for name, value in request.headers if message["headers"][name] != value}
    assert different - {"webhook-timestamp", "webhook-signature"} == {
        "webhook-delivery-id",
        "webhook-endpoint-id",
    }
    Webhook(SECRET).verify(message["body"], message["headers"])


def test_official_library_verifies_v2a():
    consumer = Consumer(signing=["v2a"])
    send('é\u2028"')
    (message,) = consumer.pull()
    library = WebhookAsymmetric(consumer.endpoint.public_id, list(endpoints.public_keys(consumer.endpoint)))
    library.verify(message["body"], message["headers"])


def test_replaced_secret_signs_until_it_expires(clock):
    consumer = Consumer()
    assert make_api().post(f"{consumer.path}/rotate-secret", {"secret": SECRET}).status_code == 200
    send(1, 2)
    (message,) = consumer.pull(limit=1)
    consumer.ack([message])
    for secret in (SECRET, consumer.secret):
        Webhook(secret).verify(message["body"], message["headers"])
    EndpointSecret.objects.filter(version=1).update(
        expires_at=consumer.endpoint.created_at - timedelta(minutes=1)
    )
    (message,) = consumer.pull()
    assert len(message["headers"]["webhook-signature"].split()) == 1
    Webhook(SECRET).verify(message["body"], message["headers"])


def test_signing_error_is_recorded_for_its_delivery_only(configure):
    configure(SIGNATURE_SCHEMES=[f"{__name__}.BrokenScheme"])
    consumer = Consumer(signing=["broken"], client=UncheckedApi)
    send(1, "unsignable", 3)
    assert numbers(consumer.pull()) == [1, 3]
    assert list(Attempt.objects.values_list("error", "detail")) == [("internal_error", "signature_scheme")]


def test_referenced_secret_is_looked_up(configure, clock, monkeypatch):
    configure(SECRET_RESOLVER=f"{__name__}.resolve_secret")
    consumer = Consumer(secret="${vault://billing/pull}", client=UncheckedApi)
    send(1)
    assert consumer.pull() == []
    assert Attempt.objects.get().error == "unauthorized"
    monkeypatch.setitem(SECRET_STORE, "tenants/acme/live/billing/pull", SECRET)
    secret_resolver.cache.clear()
    clock.advance(minutes=10)
    (message,) = consumer.pull()
    signed_at = datetime.fromtimestamp(int(message["headers"]["webhook-timestamp"]), UTC)
    expected = Webhook(SECRET).sign(message["headers"]["webhook-id"], signed_at, message["body"])
    assert message["headers"]["webhook-signature"] == expected


def test_endpoint_without_a_secret_offers_nothing():
    consumer = Consumer()
    send(1)
    EndpointSecret.objects.all().delete()
    assert consumer.pull() == []
    assert Attempt.objects.get().error == "secret_unavailable"


@pytest.mark.parametrize(
    ("operation", "body"),
    [
        ("pull", {"limit": 0}),
        ("pull", {"limit": 251}),
        ("ack", {}),
        *(("ack", {"ids": [value]}) for value in ("evt_1", "", None, 1, [], "dlv_\0", "dlv_\ud800")),
    ],
)
def test_invalid_input_is_rejected(operation, body):
    consumer = Consumer()
    assert consumer.api.post(f"{consumer.path}/{operation}", body).json()["code"] == "invalid_request"


def test_id_with_another_timestamp_is_ignored():
    consumer = Consumer()
    send(1)
    (message,) = consumer.pull()
    delivery = Delivery.objects.get()
    altered = {"id": delivery_id(delivery.pk, delivery.created_at + timedelta(seconds=1))}
    assert consumer.ack([altered]) == []
    assert consumer.ack([altered, message, message]) == [message["id"]]


def test_full_batch_takes_the_same_queries_as_one_event():
    consumer = Consumer()
    send(*range(102))
    consumer.take(limit=1)
    counts = []
    for limit in (1, 100):
        with CaptureQueriesContext(connection) as queries:
            assert len(consumer.take(limit=limit)) == limit
        counts.append(
            sum(query["sql"].startswith("SELECT") and "webhooks_app_" in query["sql"] for query in queries)
        )
    assert counts[0] == counts[1]
