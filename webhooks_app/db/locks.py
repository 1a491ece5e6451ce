"""Named locks, which are rows of the `PipelineLock` table.

The locks ensure that only one worker at a time runs fan-out or the periodic sweep. One row is also the
counter for `Delivery.position`. See `pipeline.deliveries.ordering`.
"""

from datetime import datetime, timedelta

from django.db.models import Q, QuerySet

from ..models import PipelineLock
from . import transactions
from .transactions import Deferred, Tx

# The lock for the periodic sweep. The row's `value` is the Unix time of the last sweep. "tick" is the stored
# name.
SWEEP_LOCK = "tick"
# The row whose `value` is the Unix time of the last sweep by a worker that can read compressed bodies. If it
# is behind the sweep's own row, a worker that would send them as they are stored is running.
DECODING_SWEEP = "tick:decoding"
# The row whose `value` is the Unix time at which a worker last started to handle an inbound event.
INBOUND_PROGRESS = "inbound"
# The prefix of a row for each inbound handler. `value` is the Unix time at which a busy worker last had it.
HANDLER_PREFIX = "handler:"
# The row whose `value` is the Unix time at which a worker last finished sending alerts and owner emails.
# Until then, it is the start of the first run.
NOTIFICATIONS_COMPLETED = "notifications:completed"
# This replaces the outbox's alias in the name of the fan-out lock for operational events. Do not change it:
# all workers must use the same lock, also during a rolling upgrade.
OPERATIONAL_LOCK_NAME = "own events"


def get_fan_out_lock_name(outbox_alias: str) -> str:
    """Return the name of the lock that serializes fan-out for an outbox database."""
    return f"fan_out:{outbox_alias}"


def request_lock(tx: Tx, name: str) -> Deferred[datetime | None]:
    """Queue an attempt to acquire a lock, and return a function that gives the result.

    The result is the current time if the lock was acquired. It is None if another transaction holds the lock
    or if the lock's row does not exist.
    """
    rows = tx.query(
        f"""
        SELECT {tx.dialect.now_sql}
        FROM webhooks_app_pipelinelock
        WHERE name = %(name)s
        {tx.dialect.try_lock_sql}
        """,
        {"name": name},
    )
    return lambda: next((transactions.parse_db_time(now) for (now,) in rows), None)


def try_lock(tx: Tx, name: str) -> datetime | None:
    """Try to acquire a lock for the rest of the transaction.

    Return the current time, or None if another transaction holds the lock.
    """
    # The first pass creates the lock's row if it is missing, and the second pass then locks the row.
    for _ in range(2):
        get_lock_time = request_lock(tx, name)
        existing_rows = tx.query(
            "SELECT 1 FROM webhooks_app_pipelinelock WHERE name = %(name)s", {"name": name}
        )
        if now := get_lock_time():
            return now
        if list(existing_rows):
            return None
        _create_lock_row(tx, name)
    return None


def acquire_lock(tx: Tx, *, name: str) -> None:
    """Wait for a lock, and hold it for the rest of the transaction."""
    _create_lock_row(tx, name)  # This also waits for a concurrent insert of the row.
    tx.execute(
        f"SELECT 1 FROM webhooks_app_pipelinelock WHERE name = %(name)s {tx.dialect.row_lock_sql}",
        {"name": name},
    )


def add_to_lock_value(tx: Tx, name: str, amount: int) -> int:
    """Increase the value of a lock row and return the result. The row stays locked until the commit."""
    table = "webhooks_app_pipelinelock"
    condition = tx.dialect.is_busy_row_sql(table, "name", "%(name)s", lock_clause=tx.dialect.row_lock_sql)
    # One pass may have to create the row, and another may only get its lock.
    for _ in range(3):
        tx.execute(
            f"UPDATE {table} SET value = value + %(amount)s WHERE {condition} RETURNING value",
            {"amount": amount, "name": name},
        )
        if row := tx.fetchone():
            return int(row[0])
        _create_lock_row(tx, name)
    raise RuntimeError(f"The lock row {name!r} could not be created.")


def read_lock_value(tx: Tx, name: str) -> int:
    """Return the value of a lock row without locking it, or 0 if the row does not exist."""
    tx.execute("SELECT value FROM webhooks_app_pipelinelock WHERE name = %(name)s", {"name": name})
    row = tx.fetchone()
    return int(row[0]) if row else 0


def set_lock_value(tx: Tx, name: str, value: int) -> None:
    """Store a value in a lock row that this transaction holds."""
    tx.execute(
        "UPDATE webhooks_app_pipelinelock SET value = %(value)s WHERE name = %(name)s",
        {"value": value, "name": name},
    )


def record_sweep(tx: Tx, now: datetime) -> None:
    """Store the time of the periodic sweep, whose lock this transaction holds."""
    tx.execute(
        f"""
        INSERT INTO webhooks_app_pipelinelock (name, value)
        VALUES ('{SWEEP_LOCK}', %(time)s), ('{DECODING_SWEEP}', %(time)s)
        ON CONFLICT (name) DO UPDATE SET value = excluded.value
        """,
        {"time": int(now.timestamp())},
    )


def _create_lock_row(tx: Tx, name: str) -> None:
    tx.execute(
        """
        INSERT INTO webhooks_app_pipelinelock (name, value)
        VALUES (%(name)s, 0)
        ON CONFLICT (name) DO NOTHING
        """,
        {"name": name},
    )


class ExpiringLock:
    """A lock that outlasts transactions, and that another worker can take once it has expired.

    The row's `value` is the expiry, as a Unix time in milliseconds. It also identifies the holder, which is
    the instance that wrote it.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._until_ms = -1  # No row has this value.

    def acquire(self, duration: timedelta) -> bool:
        """Hold the lock for `duration` from now. Return False if another worker holds it."""
        rows = PipelineLock.objects.all()
        rows.bulk_create([PipelineLock(name=self._name)], ignore_conflicts=True)
        now_ms = _read_unix_ms()
        return self._hold(Q(value=self._until_ms) | Q(value__lte=now_ms), now_ms, duration)

    def extend(self, duration: timedelta) -> bool:
        """Hold the lock for `duration` from now. Return False if another worker has taken it meanwhile."""
        return self._hold(Q(value=self._until_ms), _read_unix_ms(), duration)

    def release(self) -> bool:
        """Let any worker take the lock immediately. Return False if another worker has taken it meanwhile."""
        was_held = bool(self._select(Q(value=self._until_ms)).update(value=0))
        self._until_ms = -1
        return was_held

    def _hold(self, condition: Q, now_ms: int, duration: timedelta) -> bool:
        until_ms = now_ms + duration // timedelta(milliseconds=1)
        is_held = bool(self._select(condition).update(value=until_ms))
        self._until_ms = until_ms if is_held else -1
        return is_held

    def _select(self, condition: Q) -> QuerySet[PipelineLock]:
        return PipelineLock.objects.filter(condition, name=self._name)


def _read_unix_ms() -> int:
    return int(transactions.db_now().timestamp() * 1000)
