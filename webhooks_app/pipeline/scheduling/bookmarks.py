"""Find new work without visiting the dead rows that an old snapshot keeps in PostgreSQL's indexes.

PostgreSQL keeps every row version that an open snapshot might see. During a backup, a query for the pending
outbox entries therefore visits each entry that was dispatched since the backup began.

A worker regularly makes a *complete read* of each database. If that is slow, it keeps a *bookmark*: a
snapshot of its own, and the entries that were pending in it. Any other pending entry must come from a
transaction that had not finished in that snapshot, and an index on the entries' transaction IDs finds it.
A bookmark is always applied in the statement that reads the entries. That statement therefore returns the
same rows as it would without the bookmark, so a late commit cannot be overtaken.

The exception is an entry that becomes pending again and keeps its old transaction ID, for example because a
process of an earlier release cancels it. It waits for the next complete read, which replaces the bookmark.
"""

import time
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Final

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

# These conditions match no index by tenant, which PostgreSQL would prefer because it has few live entries.
_IS_PENDING: Final = "num_nulls(dispatched_at, set_aside_at) = 2"
_BY_TRANSACTION: Final = f"""(SELECT id FROM webhooks_app_outboxentry WHERE dispatched_at IS NULL
AND {_IS_PENDING} AND transaction_id {{}} ORDER BY transaction_id LIMIT %(limit)s::bigint)"""
_KNOWN_IDS: Final = f"""{_BY_TRANSACTION.format(">= %(next_transaction)s")}
UNION ALL {_BY_TRANSACTION.format("IN %(open_transactions)s")}
UNION ALL SELECT id FROM webhooks_app_outboxentry WHERE id IN %(entry_ids)s AND {_IS_PENDING}"""
_FIRST_KNOWN_ID: Final = f"LEAST(%(backlog_id)s::bigint, (SELECT min(id) FROM ({_KNOWN_IDS}) AS known))"
# PostgreSQL omits the reader's own transaction from a snapshot.
_SERVER: Final = """concat_ws(' ', pg_postmaster_start_time(), pg_last_wal_replay_lsn(),
pg_relation_filenode(to_regclass('webhooks_app_outboxentry'))) AS history,
concat(txid_current_snapshot(), ',', txid_current_if_assigned()) AS snapshot"""
_QUARANTINED_IDS: Final = f"""ARRAY(SELECT id FROM webhooks_app_outboxentry WHERE set_aside_at IS NOT NULL
ORDER BY id DESC LIMIT {MAX_QUARANTINED_IDS})"""

_TENANT_START: Final = """(SELECT tenant_id, id FROM webhooks_app_outboxentry
WHERE dispatched_at IS NULL AND set_aside_at IS NULL AND tenant_id {} ORDER BY tenant_id, id LIMIT 1)"""
# This reads one entry per tenant, so a backlog does not make it slow.
_FIRST_PENDING_ID: Final = f"""(WITH RECURSIVE starts AS ({_TENANT_START.format(">= ''")}
UNION ALL SELECT found.* FROM starts, LATERAL {_TENANT_START.format("> starts.tenant_id")} AS found)
SELECT min(id) FROM (SELECT * FROM starts UNION ALL {_TENANT_START.format("IS NULL")}) AS all_starts)"""
# Without the index, which a migration may still be building, a bookmark would read the whole outbox.
_HAS_INDEX: Final = """(SELECT indisvalid FROM pg_index
WHERE indexrelid = to_regclass('webhooks_outbox_by_transaction'))"""
_FIRST_POLL_TIME: Final = "(SELECT min(next_at) FROM webhooks_app_endpointstate)"
# OFFSET keeps the subquery separate, so that the clock is read before and after it.
_COMPLETE_READ: Final = f"""SELECT found.*, clock_timestamp() FROM
(SELECT clock_timestamp(), {_SERVER}, {{outbox}}, {{poll_time}} OFFSET 0) AS found"""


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
        bookmark = self._by_alias.get(alias)
        if bookmark is not None and bookmark.session is not connections[alias].connection:
            self._discard(alias)
            return None
        return bookmark

    def renew(self, alias: str) -> None:
        """Make a complete read if one is due, and keep a bookmark if the read was slow."""
        connection = connections[alias]
        self.get(alias)  # A new connection makes a read due.
        is_due = alias not in self._quick_aliases and time.monotonic() >= self._next_read_at.get(alias, 0)
        is_supported = get_dialect(connection).keeps_dead_rows and alias not in self._unsupported_aliases
        if not (is_due and is_supported):
            return
        settings = current()
        outbox_sql = f"{_HAS_INDEX}, {_QUARANTINED_IDS}, {_FIRST_PENDING_ID}"
        query = _COMPLETE_READ.format(
            outbox=outbox_sql if alias in settings.OUTBOX_DATABASES else "TRUE, NULL, NULL",
            poll_time=_FIRST_POLL_TIME if alias == settings.DATABASE else "NULL",
        )
        started_at = time.monotonic()
        try:
            [row] = fetch_rows(alias, query)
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
        read_at, history, snapshot, has_index, quarantined_ids, first_id, poll_time, done_at = row
        self._by_alias.pop(alias, None)
        if (done_at - read_at).total_seconds() < SLOW_READ_SECONDS:
            self._quick_aliases.add(alias)
        elif has_index:
            now = transactions.parse_db_time(read_at)
            self._by_alias[alias] = Bookmark(
                connection.connection,
                history,
                *_parse_snapshot(snapshot),
                entry_ids=quarantined_ids or [],
                backlog_id=first_id,
                poll_times_since=min(poll_time or now, now) - POLL_TIME_MARGIN,
            )

    def read_pending(self, tx: Tx, columns: str, limit: int) -> list[Any] | None:
        """Return at most `limit` pending entries, or None without a bookmark. `columns` starts with `id`."""
        if (bookmark := self.get(tx.alias)) is None:
            return None
        if bookmark.backlog_id is None:
            condition = f"id = ANY(ARRAY({_KNOWN_IDS}))"
        else:
            condition = f"dispatched_at IS NULL AND set_aside_at IS NULL AND id >= {_FIRST_KNOWN_ID}"
        query = f"""SELECT server.*, entry.* FROM (SELECT {_SERVER}, {_QUARANTINED_IDS} OFFSET 0) AS server
        LEFT JOIN (SELECT {columns} FROM webhooks_app_outboxentry WHERE {condition}
        ORDER BY tenant_id, id LIMIT {limit}) AS entry ON TRUE"""
        # During a backlog, a limit could hide the lowest of the known IDs.
        rows = list(tx.query(*bookmark.bind(tx, query, limit if bookmark.backlog_id is None else None)))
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
        query = f"SELECT {_SERVER}, {_QUARANTINED_IDS}, {_FIRST_KNOWN_ID}"
        [(history, snapshot, quarantined_ids, first_id)] = tx.query(*bookmark.bind(tx, query))
        if (moved := self._move(tx.alias, bookmark, history, snapshot)) is None:
            return Fragment("")
        self._by_alias[tx.alias] = moved = replace(moved, entry_ids=quarantined_ids, backlog_id=first_id)
        return moved.bind(tx, f"AND id >= {_FIRST_KNOWN_ID}")

    def _move(self, alias: str, bookmark: Bookmark, history: str, snapshot: str) -> Bookmark | None:
        """Return the bookmark with a later snapshot. Discard it if the database has gone back in time."""
        next_transaction, open_transactions = _parse_snapshot(snapshot)
        if history != bookmark.history or next_transaction < bookmark.next_transaction:
            self._discard(alias)
            return None
        return replace(bookmark, next_transaction=next_transaction, open_transactions=open_transactions)

    def _discard(self, alias: str) -> None:
        self._by_alias.pop(alias, None)
        self._next_read_at.pop(alias, None)


def _parse_snapshot(snapshot: str) -> tuple[int, list[int]]:
    """Return the first transaction ID that had not started, and the earlier ones that had not finished."""
    _, next_id, open_ids = snapshot.split(":")
    return int(next_id), [int(open_id) for open_id in open_ids.split(",") if open_id]
