"""An event ID suppresses only repeats within its own tenant and environment."""

import json
import threading
from datetime import timedelta
from functools import partial
from io import StringIO
from typing import Any

import pytest
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import transaction

from tests.conformance.consumer import Consumer
from tests.support.actions.builders import make_endpoint
from tests.support.api.fixtures import api, tenants
from tests.support.brokers.reading import OPERATOR, event, written
from tests.support.pipeline.driving import committed, committed_in_both, in_threads, run_pipeline
from tests.support.pipeline.fixtures import Clock
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import connect_model, events
from webhooks_app.exceptions import InvalidEvent
from webhooks_app.models import Event, OutboxEntry, RefusedRecord, Tenant
from webhooks_app.topics.base import Record
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.store import store_records
from webhooks_app.topics.subscriptions import create_subscription

__all__ = ["api", "tenants"]

EVENT = {"type": "order.paid", "data": {}, "event_id": "1001"}
SCOPES = [{"tenant": "a"}, {"tenant": "b"}, {"tenant": "a", "environment": "test"}, {"tenant": None}]
KEY = {"HTTP_IDEMPOTENCY_KEY": "key-1"}


def record(**values: Any) -> events.EventRef:
    with transaction.atomic(using=values.get("using")):
        return events.emit(**{**EVENT, **values})


def received(consumer: Consumer) -> dict[str, str]:
    """Return the tenant of each delivered event by its webhook-id."""
    bodies = {request.headers["webhook-id"]: json.loads(request.body) for request in consumer.requests}
    assert [body["id"] for body in bodies.values()] == [
        each.headers["webhook-id"] for each in consumer.requests
    ]
    return {event_id: body["tenant_id"] for event_id, body in bodies.items()}


@pytest.fixture
def _endpoints(db: None, consumer: Consumer) -> None:
    for tenant in "ab":
        make_endpoint(url=consumer.url, tenant_id=tenant)


@pytest.mark.usefixtures("_endpoints")
@pytest.mark.parametrize("in_one_batch", [False, True])
def test_same_id_in_another_scope_is_another_event(consumer: Consumer, in_one_batch: bool):
    items = [{**EVENT, **scope} for scope in SCOPES * 2]
    refs = events.emit_many(items) if in_one_batch else [record(**item) for item in items]
    ids = [ref.id for ref in refs]
    assert [ref.created for ref in refs] == [True] * 4 + [False] * 4
    assert (ids[:4], len(set(ids))) == (ids[4:], 4)
    run_pipeline()
    assert received(consumer) == {"1001": "a", ids[1]: "b"}


def test_derived_id_collision(db: None):
    record(tenant="a")
    with transaction.atomic():
        derived = record(tenant="b").id
        transaction.set_rollback(True)
    record(tenant="c", event_id=derived)
    first, repeat = record(tenant="b"), record(tenant="b")
    assert (first.created, repeat.created, repeat.id) == (True, False, first.id)
    assert OutboxEntry.objects.count() == 3


def test_repeat_is_recognized_after_the_other_tenants_event_is_pruned(db: None, clock: Clock):
    Tenant.objects.create(id="a", retention_days=1)
    record(tenant="a")
    first = record(tenant="b")
    run_pipeline()
    clock.ahead += timedelta(days=3)
    call_command("webhooks_prune", stdout=StringIO())
    assert not Event.objects.filter(public_id="1001").exists()
    assert record(tenant="b") == events.EventRef(first.id, None, False)


@committed
@pytest.mark.usefixtures("_endpoints")
def test_erased_event_suppresses_only_its_own_repeats(consumer: Consumer):
    record(tenant="a", owner=("order", 7))
    call_command("webhooks_erase", "--tenant", "a", "--yes", stdout=StringIO())
    assert record(tenant="a", owner=("order", 7)) == events.EventRef("1001", 1, False)
    other = record(tenant="b")
    assert received(consumer) == {"1001": "a", other.id: "b"}
    assert record(tenant="a", owner=("order", 7), event_id=None).sequence == 2


@committed_in_both
@pytest.mark.usefixtures("_endpoints")
@pytest.mark.parametrize("aliases", [("default", "second"), ("second", "default")])
def test_collision_between_outbox_databases(product: Any, consumer: Consumer, aliases: tuple[str, str]):
    product(OUTBOX_DATABASES=["default", "second"])
    record(tenant="a", using=aliases[0])
    record(tenant="b", using=aliases[1])
    repeat = record(tenant="b", using=aliases[1])
    assert not repeat.created
    assert received(consumer) == {"1001": "a", repeat.id: "b"}


@committed
@pytest.mark.pg
def test_concurrent_transactions_create_one_event_per_scope():
    barrier = threading.Barrier(2 * len(SCOPES), timeout=TIMEOUT_SECONDS)

    def run(scope: dict[str, Any]) -> events.EventRef:
        with transaction.atomic():
            barrier.wait()
            return record(**scope)

    refs = in_threads(*[partial(run, scope) for scope in SCOPES * 2])
    assert [ref.id for ref in refs[:4]] == [ref.id for ref in refs[4:]]
    assert sum(ref.created for ref in refs) == OutboxEntry.objects.count() == 4


@pytest.mark.parametrize("is_erased", [False, True])
def test_another_type_under_a_used_id_is_rejected(db: None, caplog: Any, is_erased: bool):
    record(tenant="a", owner=("order", 7))
    if is_erased:
        run_pipeline()
        OutboxEntry.objects.all().delete()
    with pytest.raises(InvalidEvent, match=r"^event_id: is already used by an event of another type"):
        events.emit(**{**EVENT, "type": "order.shipped"}, tenant="a", owner=("order", 7))
    assert not record(tenant="a").created
    assert record(tenant="b", type="order.shipped").created
    assert record(tenant="a", owner=("order", 7), event_id="1002").sequence == 2
    assert "duplicate" not in caplog.text


def test_list_with_two_types_under_one_id_stores_nothing(db: None):
    with pytest.raises(InvalidEvent, match=r"^/2/event_id: "):
        events.emit_many([EVENT, EVENT, {**EVENT, "type": "order.shipped"}])
    assert not OutboxEntry.objects.exists()


@pytest.mark.parametrize("caller", ["platform", "tenant:a", "partner:p"])
def test_api_rejects_another_type_under_a_used_id(api: Any, caller: str):
    first = {**EVENT, "tenant_id": "a"}
    other = {**first, "type": "order.shipped"}
    api(caller).post("/events", first)
    single = api(caller).post("/events", other)
    batch = api(caller).post("/events/batch", {"events": [{**first, "event_id": "1002"}, other]})
    for response, path in ((single, "event_id"), (batch, "events/1/event_id")):
        assert (response.status_code, response.json()["code"]) == (400, "invalid_request")
        assert path in response.text
        assert "order.paid" not in response.text
    assert not api(caller).post("/events", first).json()["created"]
    assert OutboxEntry.objects.count() == 1


def test_tenant_cannot_fail_the_platforms_request_with_another_type(api: Any):
    api("tenant:a").post("/events", EVENT)
    other = {**EVENT, "tenant_id": "a", "type": "order.shipped"}
    first, repeat = api("platform").post("/events/batch", {"events": [other, other]}).json()["data"]
    assert (first["created"], repeat["created"], repeat["id"]) == (True, False, first["id"])
    assert api("platform").post("/events", other).json() == repeat


def test_row_whose_events_share_an_id_can_be_deleted(db: None, caplog: Any):
    types = {"created": "group.created", "deleted": "group.deleted"}
    connect_model(Group, events=types, serializer=str, event_id="name")
    for _ in range(2):
        Group.objects.create(name="version-1").delete()
    assert list(OutboxEntry.objects.order_by("pk").values_list("type", flat=True)) == list(types.values())
    assert "gets a derived ID" in caplog.text


def test_partner_shares_no_ids_with_the_tenant(api: Any):
    first = api().post("/events", EVENT).json()
    second = api("partner:p").post("/events", {**EVENT, "tenant_id": "a"}).json()
    assert second["created"]
    assert second["id"] != first["id"]


def test_idempotency_key_detects_another_body_for_30_days(api: Any, clock: Clock):
    client = api()
    client.post("/events", EVENT, **KEY)
    clock.ahead += timedelta(days=29)
    call_command("webhooks_prune", stdout=StringIO())
    assert client.post("/events", EVENT, **KEY)["Idempotency-Replayed"] == "true"
    assert client.post("/events", {**EVENT, "event_id": "2"}, **KEY).json()["code"] == "idempotency_conflict"


def test_topic_record_of_another_type_is_rejected_alone(db: None, product: Any):
    product(DEV_RECEIVERS=True, TOPIC_SOURCES=["nats"])
    create_subscription(OPERATOR, url="nats://localhost/orders")
    bodies = [event(1), event(1), event(1, type="order.shipped"), event(2)]
    records = [Record(str(number), body) for number, body in enumerate(bodies)]
    assert store_records(claim_subscription("default"), records) == [2]
    assert written() == [1, 2]
    assert "another type" in RefusedRecord.objects.get().reason
