"""Lock endpoint state rows, change them in memory and save them in one statement.

Any code that claims, records or changes pending deliveries must hold the locks on their endpoints' state
rows. Rate-limit and quota buckets are locked afterward, in key order.

To avoid deadlocks, every transaction locks in this order: the lock that allows one fan-out at a time,
`Endpoint`, `EndpointState` by primary key, `Delivery` by primary key, and `Attempt`. A worker waits at most
250 ms for a locked row, and then serves other endpoints.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from json import dumps
from typing import Any

from ...db import transactions
from ...db.dialect import Dialect, Fragment, get_column_types
from ...db.transactions import Tx
from ...models import EndpointState
from .scheduler_state import get_scheduler_state

_NAMES = [field.attname for field in EndpointState._meta.concrete_fields]
_TYPES = get_column_types(EndpointState, ", ".join(_NAMES))
_QUOTED = dict(zip(_NAMES, _TYPES, strict=True))
_TABLE = "webhooks_app_endpointstate"
_COLUMNS = ", ".join(_TYPES)
# Earlier than any due time.
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(slots=True)
class States:
    """The locked state rows by endpoint ID, and the database time after the locks were acquired.

    Replace JSON values instead of mutating them. `save()` detects changes by comparing with a shallow copy.
    """

    tx: Tx
    now: datetime
    rows: Mapping[int, EndpointState]
    _original: Mapping[int, Mapping[str, Any]]
    monotonic: float  # The local clock at `now`.

    def save(self) -> None:
        """Write the columns that have changed in any of the rows."""
        if get_scheduler_state().has_many_dead_rows(self.tx.alias):
            for row in self.rows.values():
                self._keep_early_poll_time(row)
        changed = {key: names for key, row in self.rows.items() if (names := self._get_changed_fields(row))}
        if not changed:
            return
        names = ["endpoint_id", *sorted(set().union(*changed.values()))]
        columns = [_QUOTED[name] for name in names]
        rows = [[_encode_json(self.rows[key].__dict__[name]) for name in names] for key in sorted(changed)]
        assignments = ", ".join(f"{column} = v.{column}" for column in columns[1:])
        condition = self.tx.dialect.is_busy_row_sql(_TABLE, "endpoint_id", "v.endpoint_id")
        self.tx.execute(
            f"UPDATE {_TABLE} SET {assignments} FROM %(rows)s WHERE {condition}",
            {"rows": self.tx.dialect.values_table({column: _TYPES[column] for column in columns}, rows)},
        )

    def _keep_early_poll_time(self, row: EndpointState) -> None:
        """Keep a future poll time when claims change, instead of postponing or clearing it.

        `next_at` is indexed. To change it, PostgreSQL checks the primary key against each dead version of the
        row, which costs far more than the unnecessary poll.
        """
        before = self._original[row.endpoint_id]
        next_at = before["next_at"]
        if row.claims != before["claims"] and next_at and self.now < next_at <= (row.next_at or next_at):
            row.next_at = next_at

    def _get_changed_fields(self, row: EndpointState) -> list[str]:
        before = self._original[row.endpoint_id]
        after = row.__dict__
        return [name for name in _NAMES if after[name] != before[name]]


@dataclass(frozen=True, slots=True)
class StateLock:
    """A queued statement that locks state rows. Statements that are queued after it run under its locks.

    A batched transaction queues statements until a result is needed, and then sends them in one round trip.

    `endpoints` is a condition on the endpoint ID `e.id` that selects the same endpoints.
    """

    tx: Tx
    endpoints: Fragment
    _rows: Iterable[Any]

    def wait(self) -> States:
        """Wait for the locks and return the rows. Call this only once."""
        parsers = _get_parsers(self.tx.dialect)
        rows = {}
        locked_at = None  # The last row's time, which was read after the last wait for a lock.
        for *values, locked_at in self._rows:  # noqa: B007
            for index, parse in parsers:
                if values[index] is not None:
                    values[index] = parse(values[index])
            row = EndpointState.from_db(self.tx.alias, _NAMES, values)
            rows[row.endpoint_id] = row
        original = {endpoint_id: dict(row.__dict__) for endpoint_id, row in rows.items()}
        return States(self.tx, transactions.parse_db_time(locked_at), rows, original, time.monotonic())


def lock_states(tx: Tx, endpoint_ids: Iterable[int]) -> States:
    """Lock the state rows of these endpoints in primary key order."""
    return request_states(tx, endpoint_ids).wait()


def request_states(tx: Tx, endpoint_ids: Iterable[int]) -> StateLock:
    """Queue the statement that locks these endpoints' state rows, without waiting for the locks."""
    ids = set(endpoint_ids)
    return _request(tx, _lock_by_id(tx, ids, _COLUMNS), tx.dialect.in_condition("e.id", ids))


def wait_for_states(tx: Tx, endpoint_ids: Collection[int]) -> None:
    """Queue a statement that locks these endpoints' state rows without reading them."""
    tx.execute(*_lock_by_id(tx, endpoint_ids, "endpoint_id"))


def request_due_states(tx: Tx, since: datetime, until: datetime, limit: int) -> StateLock:
    """Lock the rows with a poll time between `since` and `until`, earliest first, and skip locked rows.

    Skipping is safe, because the transaction that holds a row either polls the endpoint or leaves it due.
    """
    lock = f"{tx.dialect.row_lock_sql} {tx.dialect.skip_locked_sql}"
    source, params = tx.dialect.bind(
        f"""
        FROM {_TABLE}
        WHERE next_at >= %(since)s
            AND next_at <= %(until)s
        ORDER BY next_at
        LIMIT %(limit)s
        {lock}
        """,
        {"since": since, "until": until, "limit": limit},
    )
    endpoints = tx.dialect.in_subquery_sql("e.id", f"SELECT endpoint_id {source}")
    return _request(tx, Fragment(f"SELECT {_COLUMNS} {source}", params), Fragment(endpoints, params))


def mark_disabled(state: EndpointState, reason: str, now: datetime) -> None:
    """Disable an endpoint in its locked row. The caller saves the row and reports the change."""
    state.enabled = False
    state.disabled_reason = reason
    state.disabled_at = now
    state.warn_at = None
    state.generation += 1


def _lock_by_id(tx: Tx, endpoint_ids: Collection[int], columns: str) -> Fragment:
    return tx.dialect.lock_busy_rows(
        _TABLE, "endpoint_id", endpoint_ids, columns=columns, lock_clause=tx.lock_clause
    )


def _request(tx: Tx, rows: Fragment, endpoints: Fragment) -> StateLock:
    # The outer query reads the clock, because PostgreSQL evaluates the inner columns before it waits for a
    # lock.
    query = f"SELECT s.*, {tx.dialect.now_sql} FROM ({rows.sql}) AS s"
    return StateLock(tx, endpoints, tx.query(query, rows.params))


@cache
def _get_parsers(dialect: Dialect) -> list[tuple[int, Callable[[Any], Any]]]:
    """Return the index and parser of each column whose values must be converted."""
    return [(index, parse) for index, parse in enumerate(map(dialect.get_parser, _TYPES.values())) if parse]


def _encode_json(value: Any) -> Any:
    return dumps(value) if isinstance(value, dict | list) else value
