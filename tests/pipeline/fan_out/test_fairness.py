"""Round-robin fan-out keeps one tenant's backlog from delaying others, and preserves required ordering."""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.pipeline.driving import ALIAS, committed, in_threads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.events import emit
from webhooks_app.models import Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.pipeline.fan_out import batch as fan_out
from webhooks_app.pipeline.fan_out import entries, match
from webhooks_app.pipeline.fan_out.batch import FanOutResult, fan_out_batch
from webhooks_app.pipeline.fan_out.entries import has_pending_entries
from webhooks_app.pipeline.scheduling.scheduler_state import inline_state
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


@pytest.fixture
def limit(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Lower the maximum number of events, deliveries and tenants per batch."""

    def change(events: int, *, deliveries: int = 5_000, tenants: int = entries.MAX_TENANTS) -> None:
        monkeypatch.setattr(fan_out, "FAN_OUT_BATCH_SIZE", events)
        monkeypatch.setattr(
            fan_out, "plan_batch", lambda items, found: match.plan_batch(items, found, deliveries)
        )
        monkeypatch.setattr(entries, "MAX_TENANTS", tenants)

    return change


def batch() -> FanOutResult:
    return fan_out_batch(ALIAS, ALIAS)


def batches() -> Iterator[FanOutResult]:
    """Fan out batches until no entry is pending."""
    while has_pending_entries(ALIAS):
        done = batch()
        assert done.events, "a batch without events, and yet some wait"
        yield done


def indexed() -> list[tuple[str | None, str]]:
    """Return the tenant and ID of each event, in fan-out order."""
    return list(Event.objects.order_by("pk").values_list("tenant_id", "public_id"))


def tenants_of(done: list[tuple[str | None, str]]) -> dict[str | None, int]:
    counts: dict[str | None, int] = defaultdict(int)
    for tenant, _ in done:
        counts[tenant] += 1
    return dict(counts)


def test_single_batch_preserves_outbox_order(limit: Callable[..., None]):
    limit(40)
    everybody = EndpointFactory(tenant_id=None)
    refs = [ref for turn in range(10) for tenant in ("c", "a", None, "b") for ref in emit_for(tenant)]
    assert not batch().has_more
    assert [public_id for _, public_id in indexed()] == [ref.id for ref in refs]
    rows = Delivery.objects.filter(endpoint=everybody).order_by("pk").select_related("event")
    assert [row.event.public_id for row in rows] == [ref.id for ref in refs]


def test_one_event_behind_a_backlog_comes_with_the_next_batch(limit: Callable[..., None]):
    limit(20)
    mine = EndpointFactory(tenant_id="b")
    EndpointFactory(tenant_id="a")
    emit_for("a", 100)
    batch()
    (ref,) = emit_for("b")
    done = batch()
    assert done.has_more
    assert Delivery.objects.get(endpoint=mine).event.public_id == ref.id
    assert tenants_of(indexed()) == {"a": 39, "b": 1}


def test_round_robin_batch_is_in_outbox_order(limit: Callable[..., None]):
    limit(6)
    everybody = EndpointFactory(tenant_id=None)
    for _ in range(10):
        for tenant in ("c", "b", "a"):
            emit_for(tenant)
    batch()
    assert [tenant for tenant, _ in indexed()] == ["c", "b", "a", "c", "b", "a"]
    rows = Delivery.objects.filter(endpoint=everybody).order_by("pk").select_related("event")
    assert [row.event.tenant_id for row in rows] == ["c", "b", "a", "c", "b", "a"]


def test_unused_shares_go_to_other_tenants(limit: Callable[..., None]):
    limit(20)
    for tenant, count in (("a", 100), ("b", 3), ("c", 5), (None, 1)):
        emit_for(tenant, count)
    batch()
    assert tenants_of(indexed()) == {"a": 11, "b": 3, "c": 5, None: 1}


@pytest.mark.parametrize(
    ("wanted", "limit", "shares"),
    [
        ({"a": 9, "b": 9}, 10, {"a": 5, "b": 5}),
        ({"a": 9, "b": 1}, 10, {"a": 9, "b": 1}),
        ({"a": 99, "b": 1, "c": 99}, 10, {"a": 4, "b": 1, "c": 5}),
        ({"a": 99, "b": 2, "c": 3, "d": 4}, 12, {"a": 4, "b": 2, "c": 3, "d": 3}),
        ({None: 99}, 7, {None: 7}),
        ({}, 7, {}),
    ],
)
def test_batch_is_divided_into_tenant_shares(
    wanted: dict[str | None, int], limit: int, shares: dict[str | None, int]
):
    assert entries.divide_fairly(wanted, limit) == shares


def test_entries_without_tenant_count_as_one_tenant(limit: Callable[..., None]):
    limit(10)
    EndpointFactory(tenant_id=None)
    emit_for(None, 50)
    assert batch().events == 10
    emit_for("a", 50)
    batch()
    assert tenants_of(indexed()) == {None: 15, "a": 5}
    assert sum(done.events for done in batches()) == 80


def test_round_robin_preserves_order_of_each_owner(limit: Callable[..., None]):
    limit(9, deliveries=25, tenants=4)
    rng = Random(20)
    tenants = [*"abcdefg", None]
    for tenant in tenants:
        EndpointFactory.create_batch(2, tenant_id=tenant)
    for _ in range(150):
        emit_for(rng.choice(tenants), rng.choice([1, 1, 5]), owner=("order", str(rng.randrange(3))))
    total = OutboxEntry.objects.count()
    assert sum(len(done.dispatched) for done in batches()) == total
    seen: dict[tuple[Any, ...], list[int]] = defaultdict(list)
    for row in Delivery.objects.order_by("pk").select_related("event"):
        seen[row.endpoint_id, row.event.tenant_id, row.event.owner_id].append(row.event.sequence)
    assert len(seen) > 40
    for numbers in seen.values():
        assert numbers == list(range(1, len(numbers) + 1))


@pytest.mark.once
def test_tenants_beyond_batch_limit_are_served_in_later_batches():
    """Every tenant is served within one full rotation."""
    tenants = [f"tenant-{number:03}" for number in range(450)]
    for _ in range(2):
        with transaction.atomic():
            for tenant in tenants:
                emit("order.paid", {}, tenant=tenant)
    for _ in range(math.ceil(len(tenants) / entries.MAX_TENANTS)):
        batch()
    assert tenants_of(indexed()).keys() == set(tenants)
    assert sum(1 for _ in batches()) <= 3
    assert set(tenants_of(indexed()).values()) == {2}


def test_busy_tenants_do_not_starve_others(limit: Callable[..., None]):
    limit(8, tenants=3)
    for tenant in "abcdefgh":
        emit_for(tenant, 10)
    for _ in range(3):
        for tenant in "abc":
            emit_for(tenant, 10)
        batch()
    assert tenants_of(indexed()).keys() == set("abcdefgh")


def test_a_tenants_many_deliveries_do_not_delay_another(limit: Callable[..., None]):
    """After one event fills a batch, the next batch starts with the next tenant."""
    limit(100, deliveries=5)
    many = EndpointFactory.create_batch(12, tenant_id="a")
    mine = EndpointFactory(tenant_id="b")
    emit_for("a", 3)
    emit_for("b")
    batch()
    assert not Delivery.objects.filter(endpoint=mine).exists()
    batch()
    assert Delivery.objects.filter(endpoint=mine).count() == 1
    list(batches())
    assert Delivery.objects.count() == 37
    for endpoint in many:
        rows = Delivery.objects.filter(endpoint=endpoint).order_by("pk")
        assert [row.event_id for row in rows] == sorted(row.event_id for row in rows)


def test_many_small_tenants_behind_one_with_many_deliveries(limit: Callable[..., None]):
    limit(100, deliveries=10)
    EndpointFactory.create_batch(4, tenant_id="b")
    for tenant in "acdef":
        EndpointFactory(tenant_id=tenant)
    emit_for("b", 20)
    for tenant in "acdef":
        emit_for(tenant)
    batch()
    assert tenants_of(indexed()) == dict.fromkeys("abcdef", 1) | {"b": 2}


def test_batch_starting_mid_rotation_reports_more_work(limit: Callable[..., None]):
    limit(7)
    for tenant in "abc":
        emit_for(tenant, 3)
    inline_state.outbox_cursors[ALIAS] = "b"
    done = batch()
    assert (done.events, done.has_more) == (3, True)


def test_full_batch_always_reports_more_work(limit: Callable[..., None]):
    limit(100, deliveries=3)
    EndpointFactory.create_batch(4, tenant_id="a", events=["order.paid"])
    emit_for("a")
    emit_for("a", type="order.unwanted")
    assert batch().has_more
    assert not batch().has_more
    assert not has_pending_entries(ALIAS)


@pytest.mark.parametrize("after", [None, "", "b", "nobody", "zzz"])
def test_no_entry_is_skipped_from_any_starting_position(after: str | None, limit: Callable[..., None]):
    limit(7)
    for tenant in ("a", "b", None, "c"):
        emit_for(tenant, 6)
    inline_state.outbox_cursors[ALIAS] = after
    assert sum(done.events for done in batches()) == 24
    assert batch() == FanOutResult()
    emit_for("a", 3)
    inline_state.outbox_cursors[ALIAS] = after
    inline.fan_out()
    assert not has_pending_entries(ALIAS)


def test_late_commit_during_backlog_is_not_skipped(limit: Callable[..., None]):
    """Lower primary keys can commit after higher ones were fanned out."""
    limit(5)
    for tenant in "abc":
        emit_for(tenant, 12)
    late = list(OutboxEntry.objects.order_by("pk").values_list("pk", flat=True)[::5])
    OutboxEntry.objects.filter(pk__in=late).update(dispatched_at=timezone.now())
    for _ in range(3):
        batch()
    OutboxEntry.objects.filter(pk__in=late).update(dispatched_at=None)
    assert 15 + sum(done.events for done in batches()) == 36


def test_commit_during_share_calculation_preserves_order(
    limit: Callable[..., None], monkeypatch: pytest.MonkeyPatch
):
    """If two entries of one owner commit after the first query, the second never overtakes the first."""
    limit(6)
    EndpointFactory(tenant_id="a")
    early = emit_for("a", 2, owner=("order", "1"))
    emit_for("a", 2)
    emit_for("b", 20)
    hidden = OutboxEntry.objects.filter(event_id__in=[ref.id for ref in early])
    hidden.update(dispatched_at=timezone.now())
    real = entries._count_by_tenant

    def found(*values: Any, **options: Any) -> Any:
        wanted = real(*values, **options)
        hidden.update(dispatched_at=None)
        emit_for("a", owner=("order", "1"))
        return wanted

    with monkeypatch.context() as patch:
        patch.setattr(entries, "_count_by_tenant", found)
        batch()
    list(batches())
    rows = Delivery.objects.filter(event__owner_id="1").order_by("pk").select_related("event")
    assert [row.event.sequence for row in rows] == [1, 2, 3]


@pytest.mark.django_db(databases=["default", "second"])
def test_second_outbox_database_also_uses_round_robin(
    limit: Callable[..., None], configure: Callable[..., None]
):
    configure(OUTBOX_DATABASES=["default", "second"])
    limit(10)
    mine = EndpointFactory(tenant_id="b")
    emit_for("a", 50, using="second")
    emit_for("b", using="second")
    done = fan_out_batch(ALIAS, "second")
    assert (done.events, done.has_more) == (10, True)
    assert Delivery.objects.filter(endpoint=mine).count() == 1
    assert OutboxEntry.objects.using("second").filter(dispatched_at=None).count() == 41
    inline.fan_out()
    assert not has_pending_entries("second")


@committed
@pytest.mark.pg
def test_concurrent_fan_outs_of_backlog_preserve_order_without_duplicates(limit: Callable[..., None]):
    limit(7, deliveries=20, tenants=3)
    tenants = "abcde"
    for tenant in tenants:
        EndpointFactory.create_batch(3, tenant_id=tenant)
    for _ in range(12):
        for tenant in tenants:
            emit_for(tenant, 2, owner=("order", tenant))

    def run() -> int:
        done = 0
        while has_pending_entries(ALIAS):
            done += len(batch().dispatched)
        return done

    assert sum(in_threads(run, run, run)) == 120
    assert Delivery.objects.count() == 360
    for endpoint in Endpoint.objects.all():
        rows = Delivery.objects.filter(endpoint=endpoint).order_by("pk").select_related("event")
        assert [row.event.sequence for row in rows] == list(range(1, 25))


@committed
@pytest.mark.pg
def test_entry_committed_after_adjacent_entries_is_fanned_out(limit: Callable[..., None]):
    limit(4)
    EndpointFactory(tenant_id="a")
    emit_for("b", 20)
    with transaction.atomic():
        (first,) = emit_for("a", owner=("order", "1"))
        in_threads(lambda: emit_for("a", 3, owner=("order", "2")), lambda: emit_for("b", 3))
        in_threads(lambda: [batch() for _ in range(2)])
        assert Delivery.objects.count() == 3
    emit_for("a", owner=("order", "1"))
    list(batches())
    rows = Delivery.objects.filter(event__owner_id="1").order_by("pk").select_related("event")
    assert [row.event.sequence for row in rows] == [1, 2]
    assert rows[0].event.public_id == first.id


@pytest.mark.skipif("connection.vendor != 'sqlite'")
def test_sqlite_reads_pending_entries_by_index(limit: Callable[..., None]):
    limit(5)
    for tenant in ("a", "b", None):
        emit_for(tenant, 4)
    calls: list[tuple[str, Any]] = []

    def wrap(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if "FROM webhooks_app_outboxentry" in sql:
            calls.append((sql, params))
        return execute(sql, params, many, context)

    with connection.execute_wrapper(wrap):
        inline.fan_out()
        has_pending_entries(ALIAS)
    assert len(calls) > 8
    with connection.cursor() as cursor:
        for sql, params in calls:
            cursor.execute("EXPLAIN QUERY PLAN " + sql, params)
            for row in cursor.fetchall():
                assert "outboxentry" not in row[3] or "webhooks_outbox_by_tenant" in row[3], sql


def test_failure_events_of_one_tenant_do_not_delay_others(limit: Callable[..., None]) -> None:
    """Each failed delivery can cause an operational event. `webhook.disabled` takes priority over those."""
    limit(events=2)
    listener = EndpointFactory(tenant_id=None, events=["webhook.*"])
    now = timezone.now()
    values = {"environment": "live", "occurred_at": now, "recorded_at": now, "body": b"{}"}
    for number in range(5):
        Event.objects.create(public_id=f"evt_{number}", type="webhook.attempt_exhausted", **values)
    operational_event = Event.objects.create(public_id="evt_told", type="webhook.disabled", **values)
    assert fan_out.fan_out_operational(ALIAS).has_more
    assert [each.event_id for each in Delivery.objects.filter(endpoint=listener)] == [operational_event.pk]
    while Event.objects.filter(fanned_out_at=None).exists():
        fan_out.fan_out_operational(ALIAS)
    assert Delivery.objects.count() == 6
