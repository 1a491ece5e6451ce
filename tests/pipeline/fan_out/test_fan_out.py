"""Fan-out creates one delivery per matching endpoint, in outbox order."""

from collections.abc import Callable
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.pipeline.driving import ALIAS, committed, due_endpoint_ids, in_threads, keys_of
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Wakes
from webhooks_app.events import emit
from webhooks_app.models import Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.pipeline.fan_out import batch as fan_out
from webhooks_app.pipeline.fan_out import match
from webhooks_app.pipeline.fan_out.batch import fan_out_batch, fan_out_operational
from webhooks_app.pipeline.fan_out.entries import has_pending_entries
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def receivers() -> set[int]:
    return set(Delivery.objects.values_list("endpoint_id", flat=True))


def test_an_entry_becomes_an_event_and_a_delivery(wakes: Wakes):
    endpoint = EndpointFactory()
    expires_at = timezone.now() + timedelta(days=1)
    (ref,) = emit_for(
        endpoint, identity="shop", owner=("order", "7"), subject="order 7", expires_at=expires_at
    )
    inline.fan_out()
    entry, event, delivery = OutboxEntry.objects.get(), Event.objects.get(), Delivery.objects.get()
    assert (event.public_id, event.type, event.sequence) == (ref.id, "order.paid", 1)
    for name in ("tenant_id", "identity_id", "owner_kind", "owner_id", "subject", "environment"):
        assert getattr(event, name) == getattr(entry, name)
    assert (event.occurred_at, event.recorded_at, event.expires_at) == (
        entry.occurred_at,
        entry.recorded_at,
        expires_at,
    )
    assert (event.outbox_alias, event.outbox_id, event.body) == (ALIAS, entry.pk, None)
    assert event.fanned_out_at is not None
    assert entry.dispatched_at is not None
    assert (delivery.endpoint_id, delivery.event_id, delivery.state) == (endpoint.pk, event.pk, "pending")
    assert (delivery.priority, delivery.attempts, delivery.step, delivery.lapses) == (0, 0, 0, 0)
    assert (delivery.occurred_at, delivery.expires_at) == (event.occurred_at, expires_at)
    assert delivery.due_at == delivery.created_at
    assert due_endpoint_ids() == [endpoint.pk]


def test_event_without_subscribers_is_marked_dispatched():
    emit_for("nobody")
    inline.fan_out()
    assert Event.objects.get().fanned_out_at is not None
    assert OutboxEntry.objects.get().dispatched_at is not None
    assert not Delivery.objects.exists()
    assert not has_pending_entries(ALIAS)


def test_positions_in_ordering_group_follow_outbox_order():
    endpoint = EndpointFactory(ordering="fifo")
    refs = emit_for(endpoint, 20)
    inline.fan_out()
    refs += emit_for(endpoint, 5)
    inline.fan_out()
    rows = Delivery.objects.order_by("position", "pk").select_related("event")
    assert [row.event.public_id for row in rows] == [ref.id for ref in refs]
    assert len({row.position for row in rows}) == 25


def test_tenant_partner_and_platform_endpoints_receive_event():
    partner = PartnerFactory()
    tenant = TenantFactory(partner=partner)
    mine = EndpointFactory(tenant_id=tenant.pk)
    of_partner = EndpointFactory(tenant_id=None, partner_id=partner.pk)
    platform = EndpointFactory(tenant_id=None)
    EndpointFactory(tenant_id=TenantFactory(partner=partner).pk)
    EndpointFactory(tenant_id=None, partner_id=PartnerFactory().pk)
    EndpointFactory(tenant_id=partner.pk)
    emit_for(tenant.pk)
    inline.fan_out()
    assert receivers() == set(keys_of([mine, of_partner, platform]))
    assert Event.objects.get().partner_id == partner.pk


def test_an_event_without_tenant_goes_to_the_platform_only():
    EndpointFactory()
    EndpointFactory(tenant_id=None, partner_id="p")
    EndpointFactory(tenant_id="")
    platform = EndpointFactory(tenant_id=None)
    emit_for(None)
    inline.fan_out()
    assert receivers() == {platform.pk}


def test_an_unknown_tenant_has_no_partner():
    EndpointFactory(tenant_id=None, partner_id=PartnerFactory().pk)
    mine = EndpointFactory(tenant_id="unheard of")
    emit_for("unheard of")
    inline.fan_out()
    assert receivers() == {mine.pk}
    assert Event.objects.get().partner_id is None


def test_tenant_ids_are_compared_exactly():
    EndpointFactory(tenant_id="Acme")
    EndpointFactory(tenant_id="acme ")
    mine = EndpointFactory(tenant_id="acme")
    emit_for("acme")
    inline.fan_out()
    assert receivers() == {mine.pk}


@pytest.mark.parametrize("environment", ["live", "test"])
def test_environments_do_not_mix(environment: str):
    endpoints = {name: EndpointFactory(tenant_id="acme", environment=name) for name in ("live", "test")}
    emit_for("acme", environment=environment)
    inline.fan_out()
    assert receivers() == {endpoints[environment].pk}


@pytest.mark.parametrize(
    ("patterns", "wanted"),
    [(["*"], True), (["order.paid"], True), (["order.*"], True), ([], False), (["order"], False)],
)
def test_event_type_patterns_select_endpoints(patterns: list[str], wanted: bool):
    endpoint = EndpointFactory(events=patterns)
    emit_for(endpoint)
    inline.fan_out()
    assert bool(receivers()) is wanted


@pytest.mark.parametrize(
    ("filter_", "identity", "wanted"),
    [
        (None, None, True),
        (None, "shop", True),
        (["shop"], "shop", True),
        (["shop"], "other", False),
        (["shop"], None, False),
        ([], "shop", False),
        ([], None, False),
    ],
)
def test_identity_filters_exclude_events_of_other_objects(
    filter_: list[str] | None, identity: str | None, wanted: bool
):
    endpoint = EndpointFactory(identity_ids=filter_)
    emit_for(endpoint, identity=identity)
    inline.fan_out()
    assert bool(receivers()) is wanted


def test_fan_out_skips_disabled_and_deleted_but_not_paused_endpoints():
    EndpointFactory(tenant_id="acme", state__enabled=False)
    EndpointFactory(tenant_id="acme", deleted_at=timezone.now())
    paused = EndpointFactory(tenant_id="acme", state__paused_at=timezone.now())
    emit_for("acme")
    inline.fan_out()
    assert receivers() == {paused.pk}


def test_endpoint_created_before_commit_gets_event():
    """Endpoints are not cached, so a new endpoint gets every event that commits after it."""
    emit_for("acme")
    inline.fan_out()
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme")
        late = EndpointFactory(tenant_id="acme")
    inline.fan_out()
    assert list(Delivery.objects.values_list("endpoint_id", flat=True)) == [late.pk]


def test_second_fan_out_creates_no_duplicates():
    endpoint = EndpointFactory()
    emit_for(endpoint, 3)
    inline.fan_out()
    OutboxEntry.objects.update(dispatched_at=None)
    inline.fan_out()
    assert (Event.objects.count(), Delivery.objects.count()) == (3, 3)
    assert not has_pending_entries(ALIAS)


def test_lower_primary_key_that_commits_later_is_not_missed():
    endpoint = EndpointFactory()
    emit_for(endpoint, 3)
    late = OutboxEntry.objects.order_by("pk").first()
    OutboxEntry.objects.filter(pk=late.pk).update(dispatched_at=timezone.now())
    inline.fan_out()
    OutboxEntry.objects.filter(pk=late.pk).update(dispatched_at=None)
    inline.fan_out()
    assert Delivery.objects.count() == 3


def test_batch_respects_event_limit(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(fan_out, "FAN_OUT_BATCH_SIZE", 4)
    endpoint = EndpointFactory()
    emit_for(endpoint, 10)
    batches = [fan_out_batch(ALIAS, ALIAS) for _ in range(3)]
    assert [(batch.events, batch.has_more) for batch in batches] == [(4, True), (4, True), (2, False)]
    assert Delivery.objects.count() == 10


def small_batches(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    monkeypatch.setattr(fan_out, "plan_batch", lambda items, found: match.plan_batch(items, found, size))


def test_batch_respects_delivery_limit(monkeypatch: pytest.MonkeyPatch):
    """An event that does not fit is split and continues in the next batch."""
    small_batches(monkeypatch, 5)
    endpoints = EndpointFactory.create_batch(2, tenant_id="acme")
    refs = emit_for("acme", 6)
    batches = [fan_out_batch(ALIAS, ALIAS) for _ in range(3)]
    assert [(batch.events, batch.has_more) for batch in batches] == [(3, True), (3, True), (1, False)]
    for endpoint in endpoints:
        rows = Delivery.objects.filter(endpoint=endpoint).order_by("position", "pk").select_related("event")
        assert [row.event.public_id for row in rows] == [ref.id for ref in refs]


def test_event_with_many_endpoints_is_split_across_batches(monkeypatch: pytest.MonkeyPatch):
    small_batches(monkeypatch, 3)
    endpoints = EndpointFactory.create_batch(8, tenant_id="acme")
    emit_for("acme", 2)
    first = fan_out_batch(ALIAS, ALIAS)
    assert first.has_more
    assert receivers() == set(keys_of(endpoints[:3]))
    assert Event.objects.get().fanned_out_at is None
    assert OutboxEntry.objects.filter(dispatched_at__isnull=False).count() == 0
    assert has_pending_entries(ALIAS)
    second = fan_out_batch(ALIAS, ALIAS)
    assert second.endpoint_ids == set(keys_of(endpoints[3:6]))
    inline.fan_out()
    assert Delivery.objects.count() == 16
    assert Event.objects.filter(fanned_out_at__isnull=True).count() == 0
    assert not has_pending_entries(ALIAS)


def test_split_event_continues_after_deleted_endpoint(monkeypatch: pytest.MonkeyPatch):
    small_batches(monkeypatch, 3)
    endpoints = EndpointFactory.create_batch(5, tenant_id="acme")
    emit_for("acme")
    fan_out_batch(ALIAS, ALIAS)
    Endpoint.objects.filter(pk__in=[endpoints[2].pk, endpoints[3].pk]).update(deleted_at=timezone.now())
    inline.fan_out()
    assert receivers() == set(keys_of([*endpoints[:3], endpoints[4]]))


def test_the_limits_are_five_hundred_events_and_five_thousand_deliveries():
    assert (fan_out.FAN_OUT_BATCH_SIZE, match.MAX_DELIVERIES) == (500, 5_000)


@pytest.mark.parametrize("kind", ["webhook.test", "webhook.ping"])
def test_tests_and_pings_are_never_fanned_out(kind: str):
    endpoint = EndpointFactory()
    emit_for(endpoint)
    OutboxEntry.objects.update(type=kind)
    inline.fan_out()
    assert not receivers()
    assert Event.objects.get().fanned_out_at is not None


def test_tenancy_class_determines_partner_of_tenant(configure: Callable[..., None]):
    configure(TENANCY="tests.support.pipeline.tenancy.Host")
    TenantFactory(id="h-1", partner=PartnerFactory(id="table"))
    house = EndpointFactory(tenant_id=None, partner_id="house")
    EndpointFactory(tenant_id=None, partner_id="table")
    emit_for("h-1")
    emit_for("other")
    inline.fan_out()
    assert list(Delivery.objects.values_list("endpoint_id", flat=True)) == [house.pk]


@committed
@pytest.mark.pg
def test_concurrent_fan_outs_lose_and_duplicate_nothing():
    endpoints = EndpointFactory.create_batch(3, tenant_id="acme", ordering="fifo")
    for _ in range(30):
        emit_for("acme", 5)

    def run() -> int:
        done = 0
        while has_pending_entries(ALIAS):
            done += fan_out_batch(ALIAS, ALIAS).events
        return done

    assert sum(in_threads(run, run, run)) == 150
    assert Delivery.objects.count() == 150 * len(endpoints)
    assert len(set(Delivery.objects.values_list("position", flat=True))) == 450


@committed
@pytest.mark.pg
def test_fan_out_returns_immediately_when_lock_is_held():
    inline.fan_out()  # Create the lock rows.
    emit_for("acme")
    with transaction.atomic():
        assert fan_out_batch(ALIAS, ALIAS).has_lock
        (competitor,) = in_threads(lambda: fan_out_batch(ALIAS, ALIAS))
    assert not competitor.has_lock
    assert not fan_out_operational(ALIAS).events
