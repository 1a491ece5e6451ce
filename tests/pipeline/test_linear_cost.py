"""The work per delivery does not grow with the size of an installation.

Each case runs at a size and at ten times that size. The work is counted instead of timed.

Tenants, event types and ordering groups have two cases each. In the first, each one has an event, which shows
quadratic work. The second keeps the number of events fixed, because larger batches share their fixed costs,
which can hide growth.
"""

from collections import Counter, defaultdict
from contextlib import closing
from dataclasses import dataclass, field

import pytest
from django.db import connection, transaction

from tests.support.connect.fixtures import table_names, tables
from tests.support.connect.model_events import connect, events
from tests.support.connect.models import Line, Order
from tests.support.pipeline.counting import count_work
from tests.support.pipeline.delays import later
from tests.support.pipeline.driving import ALIAS, committed, send_group
from tests.support.pipeline.factories import EndpointFactory, SecretFactory, emit_for
from tests.support.plugins.table_bloat import empty_tables
from webhooks_app import emit, emit_many
from webhooks_app.actions.deliveries.pull import acknowledge, pull_messages
from webhooks_app.actions.endpoints.pull import build_consumer
from webhooks_app.models import Delivery, Endpoint, EndpointSecret, EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.sending.in_flight import prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.worker import inline
from webhooks_app.worker.polling import poll_database

__all__ = ["table_names", "tables"]

pytestmark = [pytest.mark.pg, committed]

MAX_GROWTH = 1.3
# With other statistics, the planner can choose an index that reads a delivery once for each priority.
EXTRA_ROWS = len(Delivery.Priority)
BATCH_SIZE = 20
PULL = {"kind": "pull", "url": "", "pull_token_sha256": "0" * 64}
TABLES = ("delivery", "endpoint", "endpointsecret", "endpointstate", "event", "outboxentry")


@dataclass
class Workload:
    """The endpoints that receive events, and the arguments of each measured `emit()` call."""

    endpoints: list[Endpoint]
    events: list[dict] = field(default_factory=lambda: [{}] * BATCH_SIZE)

    def count_deliveries(self, endpoints):
        tenants = Counter(event.get("tenant", "acme") for event in self.events)
        return sum(tenants[endpoint.tenant_id or "acme"] for endpoint in endpoints)


@pytest.fixture(autouse=True)
def _prefer_indexes(transactional_db):
    """Rule out the full scans that suit small tables. `test_plans.py` checks the planner's own choices."""
    with connection.cursor() as cursor:
        cursor.execute("SET enable_seqscan = off; SET enable_mergejoin = off; SET enable_hashjoin = off")
        cursor.execute("SET enable_indexonlyscan = off")  # `count_work()` cannot count their rows.
    yield
    connection.close()


def create_endpoints(options, *, enabled=True):
    """Create one endpoint for each dict of field values."""
    endpoints = Endpoint.objects.bulk_create(
        EndpointFactory.build(**{"tenant_id": "acme", **values}) for values in options
    )
    EndpointState.objects.bulk_create(
        EndpointState(endpoint=endpoint, enabled=enabled, window=BATCH_SIZE) for endpoint in endpoints
    )
    EndpointSecret.objects.bulk_create(SecretFactory.build(endpoint=endpoint) for endpoint in endpoints)
    return endpoints


def endpoints_per_event(size, kind):
    # With several events, a lease would take more deliveries from each endpoint in the smaller case.
    return Workload(create_endpoints([{**kind, "tenant_id": None}] * size), [{}])


def tenants(size, kind):
    names = [f"tenant-{number}" for number in range(size)]
    endpoints = create_endpoints({**kind, "tenant_id": name} for name in names)
    return Workload(endpoints, [{"tenant": name} for name in names])


def idle_tenants(size, kind):
    tenants(size, kind)
    return Workload(create_endpoints([kind]))


def event_types(size, kind):
    names = [f"order.step{number}" for number in range(size)]
    return Workload(create_endpoints([{**kind, "events": names}]), [{"type": name} for name in names])


def unused_event_types(size, kind):
    names = [f"order.step{number}" for number in range(size)]
    return Workload(create_endpoints([{**kind, "events": [*names, "order.paid"]}]))


def filters(size, kind):
    conditions = [{"data.total": {"$gt": -number}} for number in range(size)]
    return Workload(create_endpoints({**kind, "filter": condition} for condition in conditions), [{}])


def ordering_groups(size, kind):
    endpoints = create_endpoints([{**kind, "ordering": "subject"}])
    return Workload(endpoints, [{"owner": ("order", str(number))} for number in range(size)])


def waiting_ordering_groups(size, kind):
    workload = ordering_groups(size, kind)
    with transaction.atomic():
        emit_many({"type": "order.paid", "data": {}, "tenant": "acme", **event} for event in workload.events)
    return Workload(workload.endpoints, workload.events[:BATCH_SIZE])


def waiting_deliveries(size, kind):
    endpoints = create_endpoints([kind])
    emit_for("acme", size)
    return Workload(endpoints)


def delayed_deliveries(size, kind):
    endpoints = create_endpoints([kind])
    emit_for("acme", size, deliver_at=later(days=1))
    return Workload(endpoints)


def disabled_endpoints(size, kind):
    # They belong to other tenants, because each batch reads all endpoints in the scope of its events.
    # MAX_ENDPOINTS limits the number of those.
    create_endpoints(({**kind, "tenant_id": f"tenant-{number}"} for number in range(size)), enabled=False)
    return Workload(create_endpoints([kind]))


SIZES = {
    endpoints_per_event: 20,
    tenants: 20,
    idle_tenants: 50,
    event_types: 10,
    unused_event_types: 10,
    filters: 20,
    ordering_groups: 20,
    waiting_ordering_groups: 100,
    waiting_deliveries: 200,
    delayed_deliveries: 200,
    disabled_endpoints: 50,
}


def analyze():
    """Remove dead rows and update the planner's statistics, as autovacuum would."""
    with connection.cursor() as cursor:
        cursor.execute(
            "VACUUM (ANALYZE, INDEX_CLEANUP ON) " + ", ".join(f"webhooks_app_{table}" for table in TABLES)
        )


def push(workload, work):
    """Poll, lease, send and record as many deliveries as the events have created."""
    expected = workload.count_deliveries(workload.endpoints)
    sent = 0
    while sent < expected:
        configs = ConfigCache()
        with count_work(work["lease"]):
            lease = claim_deliveries(ALIAS, Capacity(1_000, 1_000), poll_database(ALIAS).now)
            sending = prepare_sending(ALIAS, lease, configs)
        assert lease.deliveries
        for group in lease.groups:
            send_group(sending, group)
        with count_work(work["record"]):
            sent += len(sending.record(ALIAS).attempts)
    return {"lease": sent, "record": sent}


def pull(workload, work):
    """Pull and acknowledge the first endpoint's share of the deliveries."""
    endpoint = workload.endpoints[0]
    consumer = build_consumer(endpoint)
    pulled = 0
    while pulled < workload.count_deliveries([endpoint]):
        with count_work(work["pull"]):
            messages = pull_messages(consumer, endpoint, limit=BATCH_SIZE // 2)
            pulled += len(acknowledge(consumer, endpoint, [message.id for message in messages]))
        assert messages
    return {"pull": pulled}


def measure(build_workload, size, deliver):
    """Return the work per event for `emit()` and per delivery for the other stages, by stage and measure."""
    work = defaultdict(Counter)
    empty_tables(connection, 0)
    workload = build_workload(size, PULL if deliver is pull else {})
    inline.fan_out()
    deliveries_before = Delivery.objects.count()
    analyze()
    with count_work(work["emit"]), transaction.atomic():
        for arguments in workload.events:
            emit(**{"type": "order.paid", "data": {"total": 1}, "tenant": "acme", **arguments})
    analyze()
    with count_work(work["fan-out"]):
        inline.fan_out()
    created = Delivery.objects.count() - deliveries_before
    assert created == workload.count_deliveries(workload.endpoints)
    analyze()
    units = {"emit": len(workload.events), "fan-out": created, **deliver(workload, work)}
    assert all(work[stage]["lines"] and work[stage]["statements"] for stage in units)
    return {(stage, name): count / units[stage] for stage in units for name, count in work[stage].items()}


@pytest.mark.slow
@pytest.mark.parametrize("deliver", [push, pull])
@pytest.mark.parametrize("build_workload", SIZES)
def test_work_per_delivery_does_not_grow(build_workload, deliver, receiver, configure):
    configure(HOST_RATE_LIMIT=None, TENANT_RATE_LIMIT=None, PULL_ENDPOINTS=True)
    size = SIZES[build_workload]
    measure(build_workload, 1, deliver)  # The first run also fills caches, which would hide growth.
    small = measure(build_workload, size, deliver)
    large = measure(build_workload, size * 10, deliver)
    growth = {
        (stage, name): (cost, large[stage, name])
        for (stage, name), cost in small.items()
        if large[stage, name] > cost * MAX_GROWTH + (EXTRA_ROWS if name == "rows" else 0)
    }
    assert growth == {}


def test_another_transaction_does_not_change_the_count(configure):
    configure(PULL_ENDPOINTS=True)
    with closing(connection.copy()) as other:
        other.set_autocommit(False)
        other.cursor().execute("SELECT pg_current_xact_id()")
        endpoint = waiting_deliveries(BATCH_SIZE, PULL).endpoints[0]
        inline.fan_out()
        Delivery.objects.update(due_at=later(days=1))  # Each update leaves a dead index entry.
        with count_work(work := Counter()):
            pending = Delivery.objects.filter(endpoint=endpoint, state="pending").count()
    assert work["rows"] == pending == BATCH_SIZE


@pytest.mark.parametrize("wrap", [list, lambda rows: {"sheets": [rows]}])
@pytest.mark.parametrize("options", [{}, {"tenant": "order.name", "only_if_changed": True}])
@pytest.mark.parametrize("is_own", [False, True])
def test_work_per_save_does_not_grow_with_attributes(tables, wrap, options, is_own):
    order = Order.objects.create(name="acme")
    connect(lambda line: line.name, Line, **options)
    Line.objects.create(order=order)
    costs = []
    for size in (0, 100, 1_000, 10_000):
        line = Line(order=order)
        holder = line if is_own else order
        holder.rows = wrap([dict.fromkeys("abcdefghij", number) for number in range(size)])
        costs.append(work := Counter())
        with count_work(work):
            line.save()
    empty, small, *larger = costs
    assert len(events()) == 5
    assert small["lines"] < empty["lines"] * 4
    assert all(work["lines"] <= empty["lines"] * MAX_GROWTH for work in larger)
    assert {work["statements"] for work in costs} == {empty["statements"]}
