"""A plan that was made while the tables were tiny still looks rows up by key after they have grown.

PostgreSQL replaces the plan of a prepared statement when statistics change, but not when a table grows.
"""

import json
import math
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from django.db import connection, connections

from tests.support.pipeline.arrays import batching_endpoint
from tests.support.pipeline.breakers import opened
from tests.support.pipeline.delays import later
from tests.support.pipeline.driving import ALIAS, claim, committed, tick, waiting
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.ordered import ordered
from tests.support.pipeline.receiver import TIMEOUT, Receiver, reply
from tests.support.plans import count_rows, list_nodes
from tests.support.plugins.table_bloat import empty_tables
from webhooks_app.actions.deliveries.pull import acknowledge, pull_messages
from webhooks_app.actions.endpoints.pull import build_consumer
from webhooks_app.db import batching
from webhooks_app.db.transactions import run_transaction
from webhooks_app.models import OutboxEntry
from webhooks_app.pipeline.fan_out import batch, subjects
from webhooks_app.pipeline.fan_out.entries import read_entries
from webhooks_app.worker.polling import poll_database
from webhooks_app.worker.process import dedicate_connection

pytestmark = [pytest.mark.pg, pytest.mark.slow, committed]

ADDED_ROWS = 3_000
MAX_ROWS_PER_SCAN = 500
# Each added row belongs to another tenant, and its work is finished. A temporary table of numbers would
# discard the plans.
COPY = """
INSERT INTO webhooks_app_{table} SELECT copied.*
FROM (SELECT t AS original FROM webhooks_app_{table} t LIMIT 1) one,
generate_series(-{count}, -1) n, left(md5(n::text), 20) name,
jsonb_populate_record(original, jsonb_build_object({changes})) copied
"""
LEADING_COLUMNS = """
SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid, 1, true) FROM pg_index
WHERE pg_relation_size(indexrelid) > 8 * 8192
"""
CHANGES = {
    "partner": "'id', name",
    "tenant": "'id', name, 'partner_id', name",
    "endpoint": "'id', n, 'public_id', name, 'tenant_id', name, 'partner_id', NULL, 'expires_at', NULL",
    "endpointsecret": "'id', n, 'endpoint_id', n",
    "endpointstate": "'endpoint_id', n, 'next_at', NULL, 'due_at', NULL",
    "outboxentry": "'id', n, 'event_id', name, 'tenant_id', name",
    "event": "'id', n, 'public_id', name, 'tenant_id', name, 'outbox_id', n",
    "delivery": "'id', n, 'endpoint_id', n, 'event_id', n, 'state', 'delivered', 'due_at', NULL",
    "attempt": "'id', gen_random_uuid(), 'endpoint_id', n, 'delivery_id', n",
    "evidence": "'id', n, 'delivery_id', n, 'event_id', name",
    "ratebucket": "'key', name",
    "statistic": "'endpoint_id', 10000000 + n",
}
Plan = dict[str, Any]


@pytest.fixture(autouse=True)
def _worker_connection(transactional_db: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Prepare statements as a worker does, but keep their plans."""
    monkeypatch.setattr(batching, "PLAN_SECONDS", math.inf)
    monkeypatch.setattr(batching, "PLAN_BUSY_SECONDS", math.inf)
    shared = connections[ALIAS]
    empty_tables(shared, 0)
    execute("DELETE FROM pg_statistic WHERE starelid::regclass::text LIKE 'webhooks_app_%'")
    dedicate_connection(ALIAS)
    yield
    connections[ALIAS].close()
    connections[ALIAS] = shared


def execute(sql: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.rowcount


@contextmanager
def collect_plans() -> Iterator[list[Plan]]:
    """Collect the plan of each execution of a prepared statement, with its actual rows."""
    plans: list[Plan] = []

    def collect(notice: Any) -> None:
        if '"Query Text": "PREPARE' in notice.message_primary:
            plans.append(json.loads(notice.message_primary.partition("plan:")[2]))

    execute("LOAD 'auto_explain'")
    settings = {"analyze": "on", "timing": "off", "format": "json", "level": "notice"}
    for name, value in {**settings, "min_duration": 0}.items():
        execute(f"SET auto_explain.log_{name} = {value}")
    connection.connection.add_notice_handler(collect)
    yield plans
    execute("SET auto_explain.log_min_duration = -1")


def read_leading_columns() -> dict[str, str]:
    """Return the first column of each large index."""
    with connection.cursor() as cursor:
        cursor.execute(LEADING_COLUMNS)
        return dict(cursor.fetchall())


def find_wide_scans(plans: list[Plan], leading_columns: dict[str, str]) -> Iterator[str]:
    """Describe the scans that read many rows, or that search an index without its first column."""
    for plan in plans:
        for node in list_nodes(plan["Plan"]):
            name = node.get("Index Name", node.get("Relation Name"))
            column = leading_columns.get(name)
            condition = node.get("Index Cond")
            skips_column = column and condition and not re.search(rf"\({column}\b", condition)
            if name and (skips_column or count_rows(node) > MAX_ROWS_PER_SCAN):
                statement = " ".join(plan["Query Text"].partition(" AS ")[2].split())
                yield f"{node['Node Type']} of {name} in {statement}"


def run_workload(receiver: Receiver, clock: Clock) -> None:
    """Send single events and small backlogs to each kind of endpoint, with each kind of outcome."""
    partner = PartnerFactory()
    tenant = TenantFactory(partner=partner, rate_per_second=100)
    plain = EndpointFactory(tenant_id=tenant.pk)
    puller = EndpointFactory(kind="pull", url="", pull_token_sha256="0" * 64)
    outcomes = (reply(500), reply(429, retry_after="5"), reply(410), TIMEOUT)
    failing = [EndpointFactory(policy=policy) for policy in ("strict", "exponential") for _ in outcomes]
    for endpoint, outcome in zip(failing, outcomes * 2, strict=True):
        receiver.always(endpoint, outcome)
    target = EndpointFactory()
    forwarding = EndpointFactory(tenant_id=target.tenant_id, dead_letter_to=target.public_id, policy="strict")
    receiver.always(forwarding, reply(400))
    in_order = [ordered("subject"), ordered("fifo")]
    for endpoint in in_order:
        receiver.script(endpoint, reply(500))
    endpoints = [
        plain,
        puller,
        *failing,
        *in_order,
        batching_endpoint(),
        opened(),
        EndpointFactory(filter={"data.n": 0}),
        EndpointFactory(debounce={"quiet_seconds": 5}),
        EndpointFactory(rate_limit={"per_second": 1}),
        EndpointFactory(receipts=True),
        EndpointFactory(expires_at=later(seconds=300)),
        forwarding,
    ]
    EndpointFactory(tenant_id=None, partner_id=partner.pk)
    for endpoint in endpoints:
        emit_for(endpoint, subject="1", owner=("order", "1"))
        tick()
    for endpoint in endpoints:
        emit_for(endpoint, 3, subject="1", owner=("order", "1"))
    emit_for(plain, deliver_at=later(seconds=30))
    emit_for(None)
    tick()
    consumer = build_consumer(puller)
    for limit in (1, 3):
        acknowledge(
            consumer, puller, [message.id for message in pull_messages(consumer, puller, limit=limit)]
        )
    waiting(plain, 2)
    claim(plain)  # This lease expires.
    for seconds in (10, 600, 4 * 86_400):
        clock.advance(seconds=seconds)
        poll_database(ALIAS)
        tick()


@pytest.mark.parametrize("analyzed_events", [0, 1, 2, 40])
def test_plans_for_tiny_tables_suit_large_ones(
    analyzed_events: int,
    receiver: Receiver,
    clock: Clock,
    configure: Callable[..., None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    configure(
        PULL_ENDPOINTS=True,
        EVIDENCE=True,
        HOST_RATE_LIMIT={"per_second": 100},
        TENANT_RATE_LIMIT={"per_second": 100},
    )
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 20)
    for _ in range(analyzed_events):
        emit_for(EndpointFactory(tenant_id=TenantFactory().pk))
    tick()
    execute("VACUUM ANALYZE")
    run_workload(receiver, clock)
    for table, changes in CHANGES.items():
        assert execute(COPY.format(table=table, changes=changes, count=ADDED_ROWS)), table
    with collect_plans() as plans:
        run_workload(receiver, clock)
    assert len({plan["Query Text"] for plan in plans}) > 100
    scans = sorted(set(find_wide_scans(plans, read_leading_columns())))
    if analyzed_events == 1:
        # For one row, all indexes that contain `id` cost the same, and an UPDATE cannot have an ordering.
        scans = [scan for scan in scans if "UPDATE webhooks_app_event SET fan_out_cursor" not in scan]
    assert not scans, "\n".join(scans)


def test_search_for_an_owners_later_event_does_not_follow_the_primary_key() -> None:
    """Batches discourage sorting, so an ORDER BY could make PostgreSQL read all later entries."""
    emit_for("a", subject="1", owner=("order", "1"))
    [entry] = run_transaction(ALIAS, lambda tx: read_entries(tx, [OutboxEntry.objects.get().pk]))
    changes = f"'id', {entry.id} - n, 'event_id', name, 'tenant_id', name, 'dispatched_at', now()"
    execute(COPY.format(table="outboxentry", changes=changes, count=ADDED_ROWS))
    execute("ANALYZE webhooks_app_outboxentry")
    with collect_plans() as plans:
        assert not run_transaction(ALIAS, lambda tx: subjects._is_overtaken(tx, entry), batched=True)
    assert plans
    assert list(find_wide_scans(plans, {})) == []
