"""Fan-out assigns each delivery its ordering group (`lane`), priority and retry schedule start."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.core.matching.subscriptions import get_ordering_group
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.pipeline.fan_out import batch, write
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

ORDER = ("order", "7")


def rows_of(endpoint: Endpoint) -> list[tuple[str | None, int]]:
    """Return the ordering group and priority of each of an endpoint's deliveries, in order."""
    rows = Delivery.objects.filter(endpoint=endpoint).order_by("pk")
    return list(rows.values_list("lane", "priority"))


@pytest.mark.parametrize(
    ("ordering", "owner", "lane"),
    [
        ("none", ORDER, None),
        ("none", None, None),
        ("fifo", ORDER, ""),
        ("fifo", None, ""),
        ("subject", ORDER, get_ordering_group("subject", tenant_id="acme", owner_kind="order", owner_id="7")),
        ("subject", None, None),
    ],
)
def test_delivery_is_assigned_its_ordering_group(
    ordering: str, owner: tuple[str, str] | None, lane: str | None
):
    endpoint = EndpointFactory(tenant_id="acme", ordering=ordering)
    emit_for(endpoint, owner=owner)
    inline.fan_out()
    priority = Delivery.Priority.LIVE if lane is None else Delivery.Priority.ORDERED
    assert rows_of(endpoint) == [(lane, priority)]
    row = Delivery.objects.get()
    assert (row.state, row.due_at) == ("pending", row.created_at)


def test_one_event_fans_out_to_every_ordering_mode():
    owner = {"tenant_id": "acme", "owner_kind": "order", "owner_id": "7"}
    endpoints = {
        ordering: EndpointFactory.create_batch(2, tenant_id="acme", ordering=ordering)
        for ordering in ("none", "fifo", "subject")
    }
    emit_for("acme", owner=ORDER)
    inline.fan_out()
    for ordering, pair in endpoints.items():
        lane = get_ordering_group(ordering, **owner)
        assert [rows_of(endpoint) for endpoint in pair] == [[(lane, 0 if lane is None else 3)]] * 2


def test_owners_of_different_tenants_have_different_ordering_groups():
    platform = EndpointFactory(tenant_id=None, ordering="subject")
    for tenant in ("a", "b", None):
        emit_for(tenant, 2, owner=ORDER)
    inline.fan_out()
    lanes = [lane for lane, _ in rows_of(platform)]
    assert lanes[::2] == lanes[1::2]
    assert len(set(lanes)) == 3


def test_fifo_is_the_order_of_the_outbox():
    endpoint = EndpointFactory(tenant_id=None, ordering="fifo")
    refs = [ref for _ in range(5) for tenant in ("b", None, "a") for ref in emit_for(tenant, 2)]
    inline.fan_out()
    rows = Delivery.objects.filter(endpoint=endpoint).order_by("position", "pk").select_related("event")
    assert [row.event.public_id for row in rows] == [ref.id for ref in refs]


def test_fifo_keeps_its_order_over_small_batches(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 3)
    endpoint = EndpointFactory(tenant_id="a", ordering="fifo")
    refs = []
    for _ in range(5):
        refs += emit_for("a", 2)
        emit_for("b", 2)
    inline.fan_out()
    rows = Delivery.objects.filter(endpoint=endpoint).order_by("position", "pk").select_related("event")
    assert [row.event.public_id for row in rows] == [ref.id for ref in refs]


def test_ordering_change_applies_to_next_batch():
    endpoint = EndpointFactory()
    for ordering in ("none", "fifo", "none"):
        Endpoint.objects.filter(pk=endpoint.pk).update(ordering=ordering)
        emit_for(endpoint)
        inline.fan_out()
    assert rows_of(endpoint) == [(None, 0), ("", 3), (None, 0)]


@pytest.mark.parametrize(("ordering", "expected"), [("fifo", ("", 3)), ("subject", (None, 0))])
def test_operational_events_follow_ordering_mode(ordering: str, expected: tuple[str | None, int]):
    endpoint = EndpointFactory(tenant_id=None, ordering=ordering)
    timestamp = timezone.now() - timedelta(minutes=5)
    Event.objects.create(
        public_id="evt_own",
        type="webhook.disabled",
        environment="live",
        occurred_at=timestamp - timedelta(minutes=5),
        recorded_at=timestamp,
        body=b"{}",
        about_endpoint_id=EndpointFactory().pk,
    )
    inline.fan_out()
    assert rows_of(endpoint) == [expected]
    row = Delivery.objects.get(endpoint=endpoint)
    assert (row.occurred_at, row.started_at) == (timestamp - timedelta(minutes=5), timestamp)


@pytest.mark.django_db(databases=["default", "second"])
@pytest.mark.parametrize("outbox", ["default", "second"])
def test_retry_schedule_starts_when_event_is_recorded(outbox: str, configure: Callable[..., None]):
    configure(OUTBOX_DATABASES=["default", "second"])
    endpoint = EndpointFactory()
    emit_for(endpoint, using=outbox, occurred_at=timezone.now() - timedelta(days=2))
    inline.fan_out()
    row = Delivery.objects.select_related("event").get()
    assert row.started_at == row.event.recorded_at
    assert row.started_at > row.occurred_at + timedelta(days=1)


def test_deliveries_are_inserted_in_chunks(monkeypatch: pytest.MonkeyPatch):
    """A batch can exceed the parameter limit of a single statement."""
    assert write.ROWS_PER_STATEMENT * len(write._COLUMN_TYPES) + 2 < 32_766
    monkeypatch.setattr(write, "ROWS_PER_STATEMENT", 4)
    endpoints = EndpointFactory.create_batch(3, tenant_id="acme", ordering="fifo")
    emit_for("acme", 5)
    inline.fan_out()
    assert all(rows_of(endpoint) == [("", 3)] * 5 for endpoint in endpoints)
    assert len(set(Delivery.objects.values_list("position", flat=True))) == 15


def test_split_event_keeps_its_ordering_groups(monkeypatch: pytest.MonkeyPatch):
    real: Any = batch.plan_batch
    monkeypatch.setattr(batch, "plan_batch", lambda items, found: real(items, found, 2))
    endpoints = EndpointFactory.create_batch(5, tenant_id="acme", ordering="subject")
    emit_for("acme", 2, owner=ORDER)
    inline.fan_out()
    lane = get_ordering_group("subject", tenant_id="acme", owner_kind="order", owner_id="7")
    assert all(rows_of(endpoint) == [(lane, 3)] * 2 for endpoint in endpoints)
