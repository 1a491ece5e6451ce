"""Find new work without visiting the dead rows that an old snapshot keeps in PostgreSQL's indexes.

PostgreSQL keeps every row version that an open snapshot might see. During a backup, a query for the pending
outbox entries therefore visits each entry that was dispatched since the backup began.

A worker regularly makes a *complete read* of each database. If that is slow, it keeps a *bookmark*: a
snapshot of its own, and the entries that were pending in it. Any other pending entry must come from a
transaction that had not finished in that snapshot, and an index on the entries' transaction IDs finds it.
A bookmark is always applied in the statement that reads the entries. That statement therefore returns the
same rows as it would without the bookmark, so a late commit cannot be overtaken.

The exception is an entry that becomes pending again and keeps its old transaction ID, for example after a
manual change of its row. It waits for the next complete read, which replaces the bookmark.

The cost that still grows is PostgreSQL's check of the primary key, whenever a state row gets a new poll time
or moves to another page. A worker with a bookmark therefore changes poll times less often.
"""

import time
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from django.db import DatabaseError, connections

from ...conf import current
from ...core.passes import get_check_pause
from ...db import transactions
from ...db.dialect import Fragment, get_dialect
from ...db.optional_queries import is_rejection, log_rejection
from ...db.transactions import Tx, fetch_rows

# A complete read is slow if it takes the server this long, which it does with a few thousand dead rows.
SLOW_READ_SECONDS = 0.003
MIN_READ_INTERVAL_SECONDS = 5.0
# A transaction can commit a poll time that is long past. If it is older than this, a complete read finds it.
POLL_TIME_MARGIN: Final = timedelta(minutes=1)
# A bookmark lists this many quarantined entries, so that their release does not wait for a complete read.
MAX_QUARANTINED_IDS: Final = 100

# Every read returns these columns, from which the next bookmark is made. PostgreSQL omits the reader's own
# transaction from a snapshot.
_SERVER: Final = """
    concat_ws(
        ' ',
        pg_postmaster_start_time(),
        pg_last_wal_replay_lsn(),
        pg_relation_filenode(to_regclass('webhooks_app_outboxentry'))
    ) AS history,
    concat(txid_current_snapshot(), ',', txid_current_if_assigned()) AS snapshot
"""
_QUARANTINED_IDS: Final = f"""
    ARRAY(
        SELECT id
        FROM webhooks_app_outboxentry
        WHERE set_aside_at IS NOT NULL
        ORDER BY id DESC
        LIMIT {MAX_QUARANTINED_IDS}
    )
"""

# The pending entries that a bookmark leads to: those of later transactions, those of transactions that were
# open, and those that it lists. `num_nulls()` tests that an entry is pending without matching the index by
# tenant, which PostgreSQL would prefer because it has few live entries.
_KNOWN_IDS: Final = """
    (
        SELECT id
        FROM webhooks_app_outboxentry
        WHERE dispatched_at IS NULL
            AND num_nulls(dispatched_at, set_aside_at) = 2
            AND transaction_id >= %(next_transaction)s
        ORDER BY transaction_id
        LIMIT %(limit)s::bigint
    )
    UNION ALL
    (
        SELECT id
        FROM webhooks_app_outboxentry
        WHERE dispatched_at IS NULL
            AND num_nulls(dispatched_at, set_aside_at) = 2
            AND transaction_id IN %(open_transactions)s
        ORDER BY transaction_id
        LIMIT %(limit)s::bigint
    )
    UNION ALL
    SELECT id
    FROM webhooks_app_outboxentry
    WHERE id IN %(entry_ids)s
        AND num_nulls(dispatched_at, set_aside_at) = 2
"""
_FIRST_KNOWN_ID: Final = f"LEAST(%(backlog_id)s::bigint, (SELECT min(id) FROM ({_KNOWN_IDS}) AS known))"

# In both statements, the outer join returns the server's columns even if no entry is pending.
_READ_KNOWN_ENTRIES: Final = f"""
    SELECT server.*, entry.*
    FROM (SELECT {_SERVER}, {_QUARANTINED_IDS} AS quarantined_ids OFFSET 0) AS server
    LEFT JOIN (
        SELECT {{columns}}
        FROM webhooks_app_outboxentry
        WHERE id = ANY(ARRAY({_KNOWN_IDS}))
        ORDER BY tenant_id, id
        LIMIT {{limit}}
    ) AS entry ON TRUE
"""
_READ_BACKLOG_ENTRIES: Final = f"""
    SELECT server.*, entry.*
    FROM (SELECT {_SERVER}, {_QUARANTINED_IDS} AS quarantined_ids OFFSET 0) AS server
    LEFT JOIN (
        SELECT {{columns}}
        FROM webhooks_app_outboxentry
        WHERE dispatched_at IS NULL
            AND set_aside_at IS NULL
            AND id >= {_FIRST_KNOWN_ID}
        ORDER BY tenant_id, id
        LIMIT {{limit}}
    ) AS entry ON TRUE
"""

_FIND_BACKLOG_START: Final = f"""
    SELECT
        {_SERVER},
        {_QUARANTINED_IDS} AS quarantined_ids,
        {_FIRST_KNOWN_ID} AS first_id
"""

# OFFSET keeps the subquery separate, so that the clock is read before and after it.
_COMPLETE_READ: Final = f"""
    SELECT found.*, clock_timestamp() AS finished_at
    FROM (
        SELECT
            clock_timestamp() AS started_at,
            {_SERVER},
            {{outbox_columns}},
            {{first_poll_time}} AS first_poll_time
        OFFSET 0
    ) AS found
"""
# Without the index, which a migration may still be building, a bookmark would read the whole outbox.
# `starts` reads one entry per tenant, so a backlog does not make it slow.
_OUTBOX_COLUMNS: Final = f"""
    (
        SELECT indisvalid
        FROM pg_index
        WHERE indexrelid = to_regclass('webhooks_outbox_by_transaction')
    ) AS can_use_bookmark,
    {_QUARANTINED_IDS} AS quarantined_ids,
    (
        WITH RECURSIVE starts AS (
            (
                SELECT tenant_id, id
                FROM webhooks_app_outboxentry
                WHERE dispatched_at IS NULL
                    AND set_aside_at IS NULL
                    AND tenant_id >= ''
                ORDER BY tenant_id, id
                LIMIT 1
            )
            UNION ALL
            SELECT found.*
            FROM starts, LATERAL (
                SELECT tenant_id, id
                FROM webhooks_app_outboxentry
                WHERE dispatched_at IS NULL
                    AND set_aside_at IS NULL
                    AND tenant_id > starts.tenant_id
                ORDER BY tenant_id, id
                LIMIT 1
            ) AS found
        )
        SELECT min(id)
        FROM (
            SELECT * FROM starts
            UNION ALL
            (
                SELECT tenant_id, id
                FROM webhooks_app_outboxentry
                WHERE dispatched_at IS NULL
                    AND set_aside_at IS NULL
                    AND tenant_id IS NULL
                ORDER BY tenant_id, id
                LIMIT 1
            )
        ) AS all_starts
    ) AS first_pending_id
"""
_NO_OUTBOX_COLUMNS: Final = "TRUE AS can_use_bookmark, NULL AS quarantined_ids, NULL AS first_pending_id"
_FIRST_POLL_TIME: Final = "(SELECT min(next_at) FROM webhooks_app_endpointstate)"


class _CompleteReadRow(NamedTuple):
    """The result of `_COMPLETE_READ`."""

    started_at: datetime
    history: str
    snapshot: str
    can_use_bookmark: bool | None
    quarantined_ids: list[int] | None
    first_pending_id: int | None
    first_poll_time: datetime | None
    finished_at: datetime


@dataclass(frozen=True, slots=True)
class Bookmark:
    """Where the work was in one snapshot of a database.

    Attributes:
        session: the driver's connection. Another one may lead to another server.
        history: changes with a failover, a crash or a restore, which a connection pooler can hide.
        next_transaction: the first transaction ID that had not started.
        open_transactions: the earlier transactions that had not finished.
        entry_ids: entries that were pending or quarantined.
        backlog_id: if it is set, `entry_ids` is incomplete. No pending entry had a lower ID than this.
        poll_times_since: a lower bound for the endpoints' poll times.
    """

    session: object
    history: str
    next_transaction: int
    open_transactions: list[int]
    entry_ids: list[int]
    backlog_id: int | None
    poll_times_since: datetime

    def bind(self, tx: Tx, sql: str, limit: int | None = None) -> Fragment:
        """Return SQL that contains `_KNOWN_IDS` with this bookmark's values."""
        params = {
            "next_transaction": self.next_transaction,
            "open_transactions": self.open_transactions,
            "entry_ids": self.entry_ids,
            "backlog_id": self.backlog_id,
            "limit": limit,
        }
        return tx.dialect.bind(sql, params)


class Bookmarks:
    """A worker's bookmarks. A database has one only while complete reads of it are slow."""

    def __init__(self) -> None:
        self._by_alias: dict[str, Bookmark] = {}
        self._next_read_at: dict[str, float] = {}
        # The databases whose last complete read was quick. Only work creates dead rows, so an idle worker
        # does not read them again.
        self._quick_aliases: set[str] = set()
        # The databases that do not allow the functions of a complete read.
        self._unsupported_aliases: set[str] = set()

    def record_work(self) -> None:
        """Note that a pass has found events or due endpoints."""
        self._quick_aliases.clear()

    def get(self, alias: str) -> Bookmark | None:
        """Return the database's bookmark, if it was made on the current connection."""
        self._discard_if_reconnected(alias)
        return self._by_alias.get(alias)

    def renew(self, alias: str) -> None:
        """Make a complete read if one is due, and keep a bookmark if the read was slow."""
        connection = connections[alias]
        self._discard_if_reconnected(alias)
        is_due = alias not in self._quick_aliases and time.monotonic() >= self._next_read_at.get(alias, 0)
        is_supported = get_dialect(connection).keeps_dead_rows and alias not in self._unsupported_aliases
        if not (is_due and is_supported):
            return
        query = _build_complete_read(alias)
        started_at = time.monotonic()
        try:
            [columns] = fetch_rows(alias, query)
        except DatabaseError as error:
            if not is_rejection(error):
                raise
            log_rejection(alias, "skip dead rows during backups", error)
            self._unsupported_aliases.add(alias)
            self._discard(alias)
            return
        finally:  # If the read exceeds the project's statement timeout, the next polls must do without it.
            pause_seconds = max(MIN_READ_INTERVAL_SECONDS, get_check_pause(time.monotonic() - started_at))
            self._next_read_at[alias] = time.monotonic() + pause_seconds
        row = _CompleteReadRow._make(columns)
        self._by_alias.pop(alias, None)
        if (row.finished_at - row.started_at).total_seconds() < SLOW_READ_SECONDS:
            self._quick_aliases.add(alias)
        elif row.can_use_bookmark:
            self._by_alias[alias] = _build_bookmark(row, session=connection.connection)

    def read_pending(self, tx: Tx, columns: str, limit: int) -> list[Any] | None:
        """Return at most `limit` pending entries, or None without a bookmark. `columns` starts with `id`."""
        if (bookmark := self.get(tx.alias)) is None:
            return None
        if bookmark.backlog_id is None:
            query = bookmark.bind(tx, _READ_KNOWN_ENTRIES.format(columns=columns, limit=limit), limit)
        else:
            # During a backlog, a limit on the known IDs could hide the lowest of them.
            query = bookmark.bind(tx, _READ_BACKLOG_ENTRIES.format(columns=columns, limit=limit))
        rows = list(tx.query(*query))
        history, snapshot, quarantined_ids, *_ = rows[0]
        entries = [(entry_id, *others) for _, _, _, entry_id, *others in rows if entry_id is not None]
        if (moved := self._move(tx.alias, bookmark, history, snapshot)) is None:
            return None
        if len(entries) < limit:
            entry_ids = [*quarantined_ids, *(entry_id for entry_id, *_ in entries)]
            self._by_alias[tx.alias] = replace(moved, entry_ids=entry_ids, backlog_id=None)
        return entries

    def bound_backlog(self, tx: Tx) -> Fragment:
        """Return a condition for all pending entries, with which the index by tenant skips dead ones."""
        if (bookmark := self.get(tx.alias)) is None:
            return Fragment("")
        query = bookmark.bind(tx, _FIND_BACKLOG_START)
        [(history, snapshot, quarantined_ids, first_id)] = tx.query(*query)
        if (moved := self._move(tx.alias, bookmark, history, snapshot)) is None:
            return Fragment("")
        moved = replace(moved, entry_ids=quarantined_ids, backlog_id=first_id)
        self._by_alias[tx.alias] = moved
        return moved.bind(tx, f"AND id >= {_FIRST_KNOWN_ID}")

    def _move(self, alias: str, bookmark: Bookmark, history: str, snapshot: str) -> Bookmark | None:
        """Return the bookmark with a later snapshot. Discard it if the database has gone back in time."""
        next_transaction, open_transactions = _parse_snapshot(snapshot)
        if history != bookmark.history or next_transaction < bookmark.next_transaction:
            self._discard(alias)
            return None
        return replace(bookmark, next_transaction=next_transaction, open_transactions=open_transactions)

    def _discard_if_reconnected(self, alias: str) -> None:
        """Discard a bookmark that was made on another connection, and therefore perhaps on another server."""
        bookmark = self._by_alias.get(alias)
        if bookmark is not None and bookmark.session is not connections[alias].connection:
            self._discard(alias)

    def _discard(self, alias: str) -> None:
        """Forget the database's bookmark, and end the pause before its next complete read."""
        self._by_alias.pop(alias, None)
        self._next_read_at.pop(alias, None)


def _build_complete_read(alias: str) -> str:
    """Return the complete read for a database, which may hold an outbox, the deliveries or both."""
    settings = current()
    return _COMPLETE_READ.format(
        outbox_columns=_OUTBOX_COLUMNS if alias in settings.OUTBOX_DATABASES else _NO_OUTBOX_COLUMNS,
        first_poll_time=_FIRST_POLL_TIME if alias == settings.DATABASE else "NULL",
    )


def _build_bookmark(row: _CompleteReadRow, *, session: object) -> Bookmark:
    now = transactions.parse_db_time(row.started_at)
    next_transaction, open_transactions = _parse_snapshot(row.snapshot)
    return Bookmark(
        session=session,
        history=row.history,
        next_transaction=next_transaction,
        open_transactions=open_transactions,
        entry_ids=row.quarantined_ids or [],
        backlog_id=row.first_pending_id,
        poll_times_since=min(row.first_poll_time or now, now) - POLL_TIME_MARGIN,
    )


def _parse_snapshot(snapshot: str) -> tuple[int, list[int]]:
    """Return the first transaction ID that had not started, and the earlier ones that had not finished."""
    _, next_id, open_ids = snapshot.split(":")
    return int(next_id), [int(open_id) for open_id in open_ids.split(",") if open_id]
