"""Read pending outbox entries fairly across tenants, and mark them as dispatched or quarantined.

An entry is dispatched when all of its deliveries have been created. It is quarantined if it cannot be fanned
out and needs an operator. Stored and public names call a quarantined entry "set aside": the `set_aside_at`
column, the `entry_set_aside` signal and the `set_aside` error in traces.
"""

import logging
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from itertools import islice
from operator import attrgetter
from typing import Any

from ...conf import current
from ...db.dialect import Dialect
from ...db.outbox import delete_by_id
from ...db.transactions import Tx, open_cursor, open_prepared_cursor, run_transaction
from ...models import OutboxEntry
from ...signals import entry_set_aside
from ..reporting import tracing
from ..scheduling.scheduler_state import get_scheduler_state

logger = logging.getLogger("webhooks_app.pipeline")

# The maximum number of entries that one fan-out transaction reads.
FAN_OUT_BATCH_SIZE = 500
# An entry is quarantined after this many failed fan-outs.
MAX_FAILURES = 3

_COLUMNS = """
    id,
    event_id,
    type,
    owner_kind,
    owner_id,
    sequence,
    tenant_id,
    identity_id,
    subject,
    environment,
    {occurred} AS occurred_at,
    {recorded} AS recorded_at,
    {expires} AS expires_at,
    {transaction} AS transaction_id,
    traceparent,
    {partner} AS partner_id,
    {has_event} AS may_have_event,
    channels,
    {deliver} AS deliver_at,
    {cancelled} AS cancelled_at,
    row_key,
    {size} AS body_bytes,
    tracestate,
    context,
    owner_app
"""
# The Tenant and Event tables have rows only in WEBHOOKS["DATABASE"], not in the other outbox databases.
_PARTNER = "(SELECT t.partner_id FROM webhooks_app_tenant t WHERE t.id = webhooks_app_outboxentry.tenant_id)"
_HAS_EVENT = """
    (SELECT 1 FROM webhooks_app_event e WHERE e.public_id = webhooks_app_outboxentry.event_id) IS NOT NULL
"""
PENDING_SQL = "dispatched_at IS NULL AND set_aside_at IS NULL"
# Avoid EXISTS, which discards ORDER BY. The ORDER BY makes PostgreSQL use the index of pending entries
# regardless of its statistics. The scan runs backward, because dead index entries collect at the start.
_HAS_PENDING = f"""
    (
        SELECT 1
        FROM {{table}}
        WHERE {PENDING_SQL}
        ORDER BY tenant_id DESC, id DESC
        LIMIT 1
    ) IS NOT NULL
"""
HAS_PENDING_SQL = _HAS_PENDING.format(table="webhooks_app_outboxentry")


@dataclass(slots=True, eq=False)
class Entry:
    """An outbox row without its body. Timestamps are kept as text, because they are only copied."""

    id: int
    event_id: str
    type: str
    # The sequence owner from `emit(owner=...)`, such as an order. It is unrelated to the endpoint's owner.
    owner_kind: str | None
    owner_id: str | None
    sequence: int | None
    tenant_id: str | None
    identity_id: str | None
    subject: str | None
    environment: str
    occurred_at: str
    recorded_at: str
    expires_at: str | None
    # The ID of the PostgreSQL transaction that wrote the entry.
    transaction_id: int | None
    traceparent: str | None
    partner_id: str | None
    may_have_event: bool = True  # False if it is known that no Event row has the same event ID.
    channels: str | None = None
    deliver_at: str | None = None
    cancelled_at: str | None = None
    row_key: str | None = None
    body_bytes: int | None = None
    tracestate: str | None = None
    context: str | None = None
    owner_app: str | None = None


@cache
def get_columns_sql(dialect: Dialect, *, same_database: bool) -> str:
    """Return the SQL column list for an `Entry`."""
    return _COLUMNS.format(
        occurred=dialect.timestamp_text_sql("occurred_at"),
        recorded=dialect.timestamp_text_sql("recorded_at"),
        expires=dialect.timestamp_text_sql("expires_at"),
        deliver=dialect.timestamp_text_sql("deliver_at"),
        cancelled=dialect.timestamp_text_sql("cancelled_at"),
        transaction=dialect.transaction_id_column,
        size=dialect.envelope_size_sql("body"),
        partner=_PARTNER if same_database else "NULL",
        has_event=_HAS_EVENT if same_database else "TRUE",
    )


def read_entries(tx: Tx, entry_ids: Collection[int], *, same_database: bool = False) -> list[Entry]:
    """Return those of the entries that are still pending."""
    tx.execute(
        f"""
        SELECT {get_columns_sql(tx.dialect, same_database=same_database)}
        FROM webhooks_app_outboxentry
        WHERE {PENDING_SQL}
            AND id IN %(ids)s
        """,
        {"ids": entry_ids},
    )
    return [Entry(*row) for row in tx.fetchall()]


def has_pending_entries(outbox_alias: str, skip: Collection[str | None] = ()) -> bool:
    """Return whether any committed entry is pending, ignoring the tenants in `skip`."""
    bookmarks = get_scheduler_state().bookmarks
    if not skip and bookmarks.get(outbox_alias):
        with open_prepared_cursor(outbox_alias) as tx:
            # A whole batch is read, because the bookmark advances only if no entry is left out.
            if (rows := bookmarks.read_pending(tx, "id", FAN_OUT_BATCH_SIZE + 1)) is not None:
                return bool(rows)
    with open_cursor(outbox_alias) as tx:
        if skip:
            return bool(_count_by_tenant(tx, FAN_OUT_BATCH_SIZE, "", 1, skip=skip))
        tx.execute(f"SELECT {_HAS_PENDING.format(table=tx.dialect.pending_outbox_sql)}")
        (has_pending,) = tx.fetchone()
        return bool(has_pending)


def has_late_entries(delivery_alias: str, recorded_before: datetime) -> bool:
    """Return whether a pending entry was recorded before a time.

    Among the dead rows that a bookmark skips, the query would be slow, so every entry then counts as late.
    """
    if get_scheduler_state().bookmarks.get(delivery_alias):
        return True
    with open_cursor(delivery_alias) as tx:
        tx.execute(
            f"""
            SELECT 1
            FROM {tx.dialect.pending_outbox_sql}
            WHERE {PENDING_SQL} AND recorded_at < %(recorded_before)s
            ORDER BY tenant_id DESC, id DESC
            LIMIT 1
            """,
            {"recorded_before": recorded_before},
        )
        return bool(tx.fetchall())


def mark_dispatched(tx: Tx, ids: Sequence[int], now: datetime, cancelled_ids: Collection[int]) -> None:
    """Record that the deliveries of these entries have been created.

    `cancelled_ids` are the entries that were already canceled when they were read. An entry that has been
    canceled since then stays pending, so that the next fan-out applies the cancellation.
    """
    if ids:
        # Use COALESCE instead of `WHERE dispatched_at IS NULL`, which can make PostgreSQL scan the whole
        # index of pending entries.
        tx.execute(
            f"""
            UPDATE {tx.dialect.outbox_by_id_sql}
            SET dispatched_at = COALESCE(dispatched_at, %(now)s)
            WHERE id IN %(ids)s
                AND (cancelled_at IS NULL OR id IN %(cancelled_ids)s)
            """,
            {"now": now, "ids": ids, "cancelled_ids": cancelled_ids},
        )


def delete_duplicates(tx: Tx, ids: Sequence[int]) -> None:
    """Delete entries that duplicate an event whose payload was erased or pruned.

    Keeping these entries would store that payload again.
    """
    delete_by_id(tx, ids)
    logger.info("Dropped %d duplicates of events whose payloads had been removed.", len(ids))


def record_failure(outbox_alias: str, entry: Entry, error: Exception, now: datetime) -> None:
    """Count a failed fan-out. The third failure quarantines the entry, so that it cannot block others."""
    logger.error("Fan-out of event %s failed: %s", entry.event_id, type(error).__name__, exc_info=error)
    if run_transaction(
        outbox_alias, lambda tx: _increment_failures(tx, entry, now, quarantine_after=MAX_FAILURES)
    ):
        _report_quarantine(outbox_alias, entry, f"after {MAX_FAILURES} failed fan-outs")


def quarantine_entry(outbox_alias: str, entry: Entry, now: datetime) -> None:
    """Quarantine an entry immediately, because a different event already has its event ID."""
    if run_transaction(outbox_alias, lambda tx: _increment_failures(tx, entry, now, quarantine_after=0)):
        _report_quarantine(outbox_alias, entry, "because another event has its ID")


def _report_quarantine(outbox_alias: str, entry: Entry, reason: str) -> None:
    logger.error("Event %s in outbox %s was quarantined %s.", entry.event_id, outbox_alias, reason)
    if current().TRACING:
        tracing.trace_fan_out(entry, error="set_aside")
    entry_set_aside.send_robust(sender=OutboxEntry, event_id=entry.event_id, outbox_alias=outbox_alias)


def _increment_failures(tx: Tx, entry: Entry, now: datetime, *, quarantine_after: int) -> bool:
    """Count a failure, and return whether the entry was quarantined as a result.

    The event ID must match too, because a failover can give the entry's key to another event.
    """
    tx.execute(
        """
        UPDATE webhooks_app_outboxentry
        SET failures = failures + 1
        WHERE id = %(id)s
            AND event_id = %(event_id)s
            AND set_aside_at IS NULL
        """,
        {"id": entry.id, "event_id": entry.event_id},
    )
    if not tx.rowcount:
        return False
    tx.execute(
        """
        UPDATE webhooks_app_outboxentry
        SET set_aside_at = %(now)s
        WHERE id = %(id)s
            AND set_aside_at IS NULL
            AND failures >= %(quarantine_after)s
        """,
        {"now": now, "id": entry.id, "quarantine_after": quarantine_after},
    )
    return bool(tx.rowcount)


MAX_TENANTS = 200
# Counting stops at this many entries per tenant. A tenant that reaches the limit is assumed to have enough
# entries to fill a whole batch.
MAX_COUNTED_ENTRIES = 50

_READ_PENDING = f"""
    SELECT {{columns}}
    FROM {{table}}
    WHERE {PENDING_SQL}
    ORDER BY tenant_id, id
    LIMIT %(limit)s
"""

# In the next three statements:
# - The parameter `bound` is the result of `Bookmarks.bound_backlog()`: another condition, or nothing.
# - `found` is a loose index scan, which jumps from one tenant to the next without reading the entries in
#   between.
# - A tenant is selected with BETWEEN instead of `=`. With `=`, PostgreSQL would simplify the ORDER BY to the
#   primary key, and could then choose another index.
_COUNT_BY_TENANT = f"""
    WITH RECURSIVE found (tenant_id) AS (
        SELECT (
            SELECT tenant_id
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL} %(bound)s
                AND tenant_id {{operator}} %(after)s
            ORDER BY tenant_id
            LIMIT 1
        )
        UNION ALL
        SELECT (
            SELECT tenant_id
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL} %(bound)s
                AND tenant_id > found.tenant_id
            ORDER BY tenant_id
            LIMIT 1
        )
        FROM found
        WHERE found.tenant_id IS NOT NULL
    ),
    tenants (tenant_id) AS (
        SELECT tenant_id
        FROM found
        WHERE tenant_id IS NOT NULL
            AND NOT (tenant_id IN %(skip)s)
        LIMIT %(max_tenants)s
    ),
    count_limit (number) AS (
        SELECT min(number)
        FROM (
            SELECT %(per_tenant)s AS number
            UNION ALL
            SELECT %(total)s / (1 + count(*)) FROM tenants
        ) AS bound
    )
    SELECT tenant_id, (
        SELECT count(*)
        FROM (
            SELECT 1
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL} %(bound)s
                AND tenant_id BETWEEN tenants.tenant_id AND tenants.tenant_id
            ORDER BY tenant_id, id
            LIMIT (SELECT number FROM count_limit)
        ) AS counted
    )
    FROM tenants
    UNION ALL
    SELECT NULL, (
        SELECT count(*)
        FROM (
            SELECT 1
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL} %(bound)s
                AND tenant_id IS NULL
            ORDER BY tenant_id, id
            LIMIT (SELECT number FROM count_limit)
        ) AS counted
    )
"""

_READ_SHARE = f"""
    SELECT {{columns}}
    FROM webhooks_app_outboxentry
    WHERE {PENDING_SQL} %(bound)s
        AND tenant_id {{comparison}}
    ORDER BY tenant_id, id
    LIMIT %(share)s
"""

_FIND_OLDEST_TIME = f"""
    WITH RECURSIVE found (tenant_id) AS (
        SELECT (
            SELECT tenant_id
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL}
                AND tenant_id >= ''
            ORDER BY tenant_id
            LIMIT 1
        )
        UNION ALL
        SELECT (
            SELECT tenant_id
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL}
                AND tenant_id > found.tenant_id
            ORDER BY tenant_id
            LIMIT 1
        )
        FROM found
        WHERE found.tenant_id IS NOT NULL
    )
    SELECT min(first)
    FROM (
        SELECT (
            SELECT recorded_at
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL}
                AND tenant_id BETWEEN found.tenant_id AND found.tenant_id
            ORDER BY tenant_id, id
            LIMIT 1
        ) AS first
        FROM found
        WHERE tenant_id IS NOT NULL
        UNION ALL
        SELECT (
            SELECT recorded_at
            FROM webhooks_app_outboxentry
            WHERE {PENDING_SQL}
                AND tenant_id IS NULL
            ORDER BY tenant_id, id
            LIMIT 1
        )
    ) AS firsts
"""

_FIND_FIRST_ENTRY_TIME = f"""
    SELECT min(recorded_at)
    FROM webhooks_app_outboxentry
    WHERE id = (SELECT min(id) FROM webhooks_app_outboxentry WHERE {PENDING_SQL})
"""
_FIND_FIRST_QUARANTINED_ID = "SELECT min(id) FROM webhooks_app_outboxentry WHERE set_aside_at IS NOT NULL"


def get_oldest_pending_time(outbox_alias: str) -> datetime | None:
    """Return when the oldest pending entry was recorded.

    The query reads one entry per tenant. On MySQL, it scans the index of pending entries.
    """
    return inspect_outbox(outbox_alias)[0]


def inspect_outbox(outbox_alias: str) -> tuple[datetime | None, bool]:
    """Return the result of `get_oldest_pending_time()`, and whether any entry is quarantined."""
    with open_cursor(outbox_alias) as tx:
        oldest = _FIND_OLDEST_TIME if tx.dialect.supports_recursive_scans else _FIND_FIRST_ENTRY_TIME
        tx.execute(f"SELECT ({oldest}), ({_FIND_FIRST_QUARANTINED_ID})")
        recorded_at, quarantined_id = tx.fetchone()
        return tx.dialect.parse_datetime(recorded_at), quarantined_id is not None


# A number of entries for each tenant.
TenantCounts = Mapping[str | None, int]


@dataclass(frozen=True, slots=True)
class Selection:
    """The entries of a batch in outbox order, and their tenants in round-robin order.

    Attributes:
        has_more: more entries are pending.
        after: the tenant after which the next batch starts. It is "" if the next batch starts with the first
            tenant, and None if all pending entries fit into this batch.
    """

    entries: list[Entry]
    tenants: list[str | None]
    has_more: bool = False
    after: str | None = None


def select_entries(
    tx: Tx, limit: int, after: str | None, *, same_database: bool = False, skip: Collection[str | None] = ()
) -> Selection:
    """Read at most `limit` pending entries.

    The query does not use a cursor over primary keys. Such a cursor would skip entries, because an entry with
    a lower key can be committed later.

    Args:
        after: the `after` value of the previous batch. With None, the function first tries to read all
            pending entries.
        same_database: the outbox is in WEBHOOKS["DATABASE"], so partners and events can be looked up.
        skip: tenants to leave out. The index scan jumps over their entries, however many there are.
    """
    columns = get_columns_sql(tx.dialect, same_database=same_database)
    if after is None and not skip:
        rows = get_scheduler_state().bookmarks.read_pending(tx, columns, limit + 1)
        if rows is None:
            query = _READ_PENDING.format(columns=columns, table=tx.dialect.pending_outbox_sql)
            rows = list(tx.query(query, {"limit": limit + 1}))
        if len(rows) <= limit:
            entries = [Entry(*row) for row in rows]
            return _build_selection(entries, dict.fromkeys(entry.tenant_id for entry in entries))
    return _select_fairly(tx, limit, after or "", columns, skip=skip)


def _select_fairly(
    tx: Tx, batch_size: int, after_tenant: str, columns: str, *, skip: Collection[str | None]
) -> Selection:
    max_tenants = max(1, min(MAX_TENANTS, batch_size - 1))
    demand = _count_by_tenant(tx, batch_size, after_tenant, max_tenants, skip=skip)
    if after_tenant and not demand:
        after_tenant, demand = "", _count_by_tenant(tx, batch_size, "", max_tenants, skip=skip)
    shares = divide_fairly(demand, batch_size)
    entries = [Entry(*row) for row in _read_shares(tx, shares, columns)]
    tenants = [tenant for tenant in shares if tenant is not None]
    if len(tenants) == max_tenants:
        return _build_selection(entries, shares, has_more=True, after=tenants[-1])
    is_incomplete = bool(after_tenant) or _has_more(entries, demand, shares, batch_size)
    return _build_selection(entries, shares, has_more=is_incomplete, after="" if is_incomplete else None)


def _count_by_tenant(
    tx: Tx, batch_size: int, after_tenant: str, max_tenants: int, *, skip: Collection[str | None]
) -> TenantCounts:
    """Estimate the number of pending entries for each of at most `max_tenants` tenants.

    The key None counts entries without a tenant. The query counts at most two batches in total, divided
    equally among the tenants and that key. If counting stops early for a tenant, its estimate is
    `batch_size`.
    """
    if tx.dialect.supports_recursive_scans:
        tx.execute(
            _COUNT_BY_TENANT.format(operator=">" if after_tenant else ">="),
            {
                "bound": get_scheduler_state().bookmarks.bound_backlog(tx),
                "after": after_tenant,
                "skip": [tenant for tenant in skip if tenant is not None],
                "max_tenants": max_tenants,
                "per_tenant": MAX_COUNTED_ENTRIES,
                "total": 2 * batch_size,
            },
        )
        rows = tx.fetchall()
    else:
        found = (row for row in _scan_tenants(tx, after_tenant, MAX_COUNTED_ENTRIES) if row[0] not in skip)
        without_tenant = _read_tenant_rows(tx, None, MAX_COUNTED_ENTRIES, "id")
        rows = [*islice(found, max_tenants), (None, len(without_tenant))]
    counts = {tenant: number for tenant, number in rows if number and tenant not in skip}
    count_limit = min(MAX_COUNTED_ENTRIES, 2 * batch_size // (1 + len(counts.keys() - {None})))
    return {tenant: number if number < count_limit else batch_size for tenant, number in counts.items()}


def divide_fairly(demand: TenantCounts, limit: int) -> TenantCounts:
    """Divide `limit` equally among the tenants, and redistribute what a tenant does not need."""
    shares = dict.fromkeys(demand, 0)
    for index, tenant in enumerate(sorted(demand, key=demand.__getitem__)):
        shares[tenant] = min(demand[tenant], limit // (len(demand) - index))
        limit -= shares[tenant]
    return shares


def _has_more(entries: Sequence[Entry], demand: TenantCounts, shares: TenantCounts, limit: int) -> bool:
    """Return whether any tenant may have more entries than were read."""
    read_counts = Counter(entry.tenant_id for entry in entries)
    return any(
        read_counts[tenant] == share and (share < demand[tenant] or demand[tenant] == limit)
        for tenant, share in shares.items()
    )


def _build_selection(
    entries: list[Entry], tenants: Iterable[str | None], *, has_more: bool = False, after: str | None = None
) -> Selection:
    return Selection(sorted(entries, key=attrgetter("id")), list(tenants), has_more, after)


def _read_shares(tx: Tx, shares: TenantCounts, columns: str) -> list[Any]:
    """Read each tenant's share in one statement.

    If a tenant's entries were read in two statements, a transaction could commit between them. An event could
    then be fanned out before an earlier event of the same sequence owner (`emit(owner=...)`).
    """
    wanted = {tenant: share for tenant, share in shares.items() if share}
    if not tx.dialect.supports_recursive_scans:
        return [
            row for tenant, share in wanted.items() for row in _read_tenant_rows(tx, tenant, share, columns)
        ]
    params = {"bound": get_scheduler_state().bookmarks.bound_backlog(tx)}
    rows: list[Any] = []
    if share := wanted.pop(None, 0):
        query = _READ_SHARE.format(columns=columns, comparison="IS NULL")
        rows += tx.query(query, {**params, "share": share})
    query = _READ_SHARE.format(columns=columns, comparison="BETWEEN %(tenant)s AND %(tenant)s")
    keys = ({"tenant": "text", "share": "bigint"}, list(wanted.items()))
    return rows + tx.query_for_each(query, params, keys)


# MySQL cannot skip index keys in a recursive query, so it reads by tenant with this statement. It sorts all
# matching rows if an ORDER BY includes a column that the condition fixes, so order by the other columns only.
_READ_BY_TENANT = """
    SELECT {columns}
    FROM {table}
    WHERE dispatched_at IS NULL
        AND set_aside_at IS NULL
        AND tenant_id {comparison}
    ORDER BY {order}
    LIMIT %(limit)s
"""


def _read_tenant_rows(tx: Tx, tenant: str | None, limit: int, columns: str) -> list[Any]:
    """Return the columns of a tenant's first pending entries. None selects the entries without a tenant."""
    comparison = "IS NULL" if tenant is None else "= %(tenant)s"
    query = _READ_BY_TENANT.format(
        columns=columns, table=tx.dialect.pending_outbox_sql, comparison=comparison, order="id"
    )
    tx.execute(query, {"tenant": tenant, "limit": limit})
    return tx.fetchall()


def _scan_tenants(tx: Tx, after_tenant: str, limit: int) -> Iterator[tuple[str, int]]:
    """Yield each tenant after `after_tenant` with its number of pending entries, up to `limit`.

    The index is read in short pages, and the scan jumps over the remaining entries of a large tenant.
    """
    query = _READ_BY_TENANT.format(
        columns="tenant_id",
        table=tx.dialect.pending_outbox_sql,
        comparison="> %(after)s",
        order="tenant_id, id",
    )
    page_size = 2 * limit
    while True:
        tx.execute(query, {"after": after_tenant, "limit": page_size})
        counts = Counter(tenant for (tenant,) in tx.fetchall())
        is_last_page = counts.total() < page_size
        if not is_last_page and counts[next(reversed(counts))] < limit:
            counts.popitem()  # The page may have ended among this tenant's entries.
        yield from ((tenant, min(number, limit)) for tenant, number in counts.items())
        if is_last_page:
            return
        after_tenant = next(reversed(counts))
