"""Lock endpoint state rows, change them in memory and save them in one statement.

Any code that claims, records or changes pending deliveries must hold the locks on their endpoints' state
rows. Rate-limit and quota buckets are locked afterward, in key order.
"""

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from json import dumps, loads
from typing import Any

from ..db import transactions
from ..db.dialect import get_column_types
from ..db.transactions import Tx
from ..models import EndpointState

_NAMES = [each.attname for each in EndpointState._meta.concrete_fields]
_TYPES = get_column_types(EndpointState, ", ".join(_NAMES))
_QUOTED = dict(zip(_NAMES, _TYPES, strict=True))
_JSON_INDEXES = [index for index, kind in enumerate(_TYPES.values()) if kind == "jsonb"]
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
        if self.tx.dialect.supports_batch_queries and changed:
            self._write(sorted(changed), sorted(set().union(*changed.values())))
            return
        for key, names in changed.items():
            self.rows[key].save(using=self.tx.alias, update_fields=names)

    def _get_changed_fields(self, row: EndpointState) -> list[str]:
        before, after = self._original[row.endpoint_id], row.__dict__
        return [name for name in _NAMES if after[name] != before[name]]

    def _write(self, keys: Iterable[int], names: Iterable[str]) -> None:
        columns = ["endpoint_id", *names]
        rows = [tuple(_encode_json(self.rows[key].__dict__[name]) for name in columns) for key in keys]
        values_sql, values = self.tx.dialect.values_table(
            {_QUOTED[name]: _TYPES[_QUOTED[name]] for name in columns}, rows
        )
        changes = ", ".join(f"{_QUOTED[name]} = v.{_QUOTED[name]}" for name in names)
        self.tx.execute(
            f"UPDATE webhooks_app_endpointstate s SET {changes} FROM {values_sql}"
            " WHERE s.endpoint_id = v.endpoint_id",
            values,
        )


@dataclass(frozen=True, slots=True)
class StateLock:
    """A queued statement that locks state rows. Statements that are queued after it run under its locks.

    A batched transaction queues statements until a result is needed, and then sends them in one round trip.

    `ids_sql` is a subquery that selects the endpoint IDs of the same rows, and `params` are its parameters.
    """

    tx: Tx
    ids_sql: str
    params: Sequence[Any]
    _rows: Iterable[Any]

    def wait(self) -> States:
        """Wait for the locks and return the rows. Call this only once."""
        return _build_states(self.tx, list(self._rows))


def lock_states(tx: Tx, endpoint_ids: Iterable[int]) -> States:
    """Lock the state rows of these endpoints in primary key order."""
    return request_states(tx, endpoint_ids).wait()


def request_states(tx: Tx, endpoint_ids: Iterable[int]) -> StateLock:
    """Queue the statement that locks these endpoints' state rows, without waiting for the locks."""
    condition, values = tx.dialect.in_condition("endpoint_id", sorted(endpoint_ids))
    return _request(tx, f"{condition} ORDER BY endpoint_id {tx.lock_clause}", values)


def request_due_states(tx: Tx, since: datetime, until: datetime, limit: int) -> StateLock:
    """Lock the rows with a poll time between `since` and `until`, earliest first, and skip locked rows.

    Skipping is safe, because the transaction that holds a row either polls the endpoint or leaves it due.
    """
    lock = f"{tx.dialect.row_lock_sql} {tx.dialect.skip_locked_sql}"
    return _request(
        tx,
        f"next_at >= %s AND next_at <= %s ORDER BY next_at LIMIT %s {lock}",
        [tx.dialect.adapt_datetime(since), tx.dialect.adapt_datetime(until), limit],
    )


def _request(tx: Tx, clause: str, values: Sequence[Any]) -> StateLock:
    rows = tx.query(_LOCK.format(now=tx.dialect.now_sql, which=clause), values)
    return StateLock(tx, f"SELECT endpoint_id FROM webhooks_app_endpointstate WHERE {clause}", values, rows)


def _build_states(tx: Tx, raw_rows: Sequence[Any]) -> States:
    # Use the last row's time, which was read after the last wait for a lock.
    *_, locked_at = raw_rows[-1] if raw_rows else (None,)
    now = transactions.parse_db_time(locked_at)
    if tx.dialect.supports_batch_queries:
        rows = [EndpointState.from_db(tx.alias, _NAMES, _decode_json(columns)) for *columns, _now in raw_rows]
    else:
        keys = [endpoint_id for endpoint_id, *_ in raw_rows]
        rows = list(EndpointState.objects.using(tx.alias).filter(pk__in=keys))
        rows.sort(key=lambda row: keys.index(row.endpoint_id))
    original = {row.endpoint_id: dict(row.__dict__) for row in rows}
    return States(tx, now, {row.endpoint_id: row for row in rows}, original, time.monotonic())


def _decode_json(row: Sequence[Any]) -> Sequence[Any]:
    values = list(row)
    for index in _JSON_INDEXES:
        if values[index] is not None:
            values[index] = loads(values[index])
    return values


def _encode_json(value: Any) -> Any:
    return dumps(value) if isinstance(value, dict | list) else value
