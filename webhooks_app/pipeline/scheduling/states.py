"""Lock endpoint state rows, change them in memory and save them in one statement.

Any code that claims, records or changes pending deliveries must hold the locks on their endpoints' state
rows. Rate-limit and quota buckets are locked afterward, in key order.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from json import dumps
from typing import Any

from ...db import transactions
from ...db.dialect import Dialect, get_column_types
from ...db.transactions import Tx
from ...models import EndpointState

_NAMES = [field.attname for field in EndpointState._meta.concrete_fields]
_TYPES = get_column_types(EndpointState, ", ".join(_NAMES))
_QUOTED = dict(zip(_NAMES, _TYPES, strict=True))
# The outer query reads the clock, because PostgreSQL evaluates the inner columns before it waits for a lock.
_LOCK = f"""SELECT s.*, {{now}} FROM (SELECT {", ".join(_TYPES)} FROM webhooks_app_endpointstate
WHERE {{which}}) AS s"""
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
        changed = {key: names for key, row in self.rows.items() if (names := self._get_changed_fields(row))}
        if not changed:
            return
        names = ["endpoint_id", *sorted(set().union(*changed.values()))]
        columns = [_QUOTED[name] for name in names]
        rows = [[_encode_json(self.rows[key].__dict__[name]) for name in names] for key in sorted(changed)]
        assignments = ", ".join(f"{column} = v.{column}" for column in columns[1:])
        self.tx.execute(
            f"""UPDATE webhooks_app_endpointstate AS s SET {assignments} FROM %(rows)s
            WHERE s.endpoint_id = LOOKUP(v.endpoint_id)""",
            {"rows": self.tx.dialect.values_table({column: _TYPES[column] for column in columns}, rows)},
        )

    def _get_changed_fields(self, row: EndpointState) -> list[str]:
        before = self._original[row.endpoint_id]
        after = row.__dict__
        return [name for name in _NAMES if after[name] != before[name]]


@dataclass(frozen=True, slots=True)
class StateLock:
    """A queued statement that locks state rows. Statements that are queued after it run under its locks.

    A batched transaction queues statements until a result is needed, and then sends them in one round trip.

    `ids_sql` is a subquery that selects the endpoint IDs of the same rows, and `params` are its parameters.
    """

    tx: Tx
    ids_sql: str
    params: Mapping[str, Any]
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
    return _request(
        tx, f"endpoint_id IN %(ids)s ORDER BY endpoint_id {tx.lock_clause}", ids=list(endpoint_ids)
    )


def wait_for_states(tx: Tx, endpoint_ids: Collection[int]) -> None:
    """Queue a statement that locks these endpoints' state rows without reading them."""
    tx.execute(
        f"""SELECT 1 FROM webhooks_app_endpointstate WHERE endpoint_id IN %(ids)s
        ORDER BY endpoint_id {tx.lock_clause}""",
        {"ids": endpoint_ids},
    )


def request_due_states(tx: Tx, since: datetime, until: datetime, limit: int) -> StateLock:
    """Lock the rows with a poll time between `since` and `until`, earliest first, and skip locked rows.

    Skipping is safe, because the transaction that holds a row either polls the endpoint or leaves it due.
    """
    lock = f"{tx.dialect.row_lock_sql} {tx.dialect.skip_locked_sql}"
    clause = f"next_at >= %(since)s AND next_at <= %(until)s ORDER BY next_at LIMIT %(limit)s {lock}"
    return _request(tx, clause, since=since, until=until, limit=limit)


def mark_disabled(state: EndpointState, reason: str, now: datetime) -> None:
    """Disable an endpoint in its locked row. The caller saves the row and reports the change."""
    state.enabled = False
    state.disabled_reason = reason
    state.disabled_at = now
    state.warn_at = None
    state.generation += 1


def _request(tx: Tx, clause: str, **params: Any) -> StateLock:
    rows = tx.query(_LOCK.format(now=tx.dialect.now_sql, which=clause), params)
    return StateLock(tx, f"SELECT endpoint_id FROM webhooks_app_endpointstate WHERE {clause}", params, rows)


@cache
def _get_parsers(dialect: Dialect) -> list[tuple[int, Callable[[Any], Any]]]:
    """Return the index and parser of each column whose values must be converted."""
    return [(index, parse) for index, parse in enumerate(map(dialect.get_parser, _TYPES.values())) if parse]


def _encode_json(value: Any) -> Any:
    return dumps(value) if isinstance(value, dict | list) else value
