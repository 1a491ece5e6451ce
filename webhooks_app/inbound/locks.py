"""Let one event at a time run a handler for each key that its `lock` function returns.

The lock belongs to the handler's transaction, so it ends with that, even after a crash. An event that finds
it taken gives up its thread, and waits in the database until the holder makes it due again.
"""

from datetime import timedelta
from hashlib import sha256
from typing import Final

from django.db import connections
from django.db.models import F, QuerySet

from ..core.ids import stringify_id
from ..core.retries.retry import backoff
from ..db.routers import get_handler_database
from ..db.transactions import db_now, open_cursor
from ..models import InboundEvent
from ..models.inbound import LOCK_UNAVAILABLE
from .handlers import InboundWebhook, LockFunction
from .schedule import MAX_POSTPONEMENT_SECONDS

# A waiting event tries again after at least this long, in case no holder is left to make it due.
MIN_WAIT_SECONDS: Final = 30.0
# An event of this age is reported if its turn does not come.
REPORTED_AGE_SECONDS: Final = 3_600.0
_WAKE_NEXT: Final = """
    UPDATE webhooks_app_inboundevent
    SET next_at = %(now)s,
        lock_key = NULL
    WHERE id = (
        SELECT id
        FROM webhooks_app_inboundevent
        WHERE lock_key BETWEEN %(key)s AND %(key)s
            AND claim IS NULL
            AND next_at IS NOT NULL
        ORDER BY lock_key, id
        LIMIT 1
        {lock}
    )
"""


class LockTaken(Exception):
    """Another event holds the lock."""


def compute_lock_key(function: LockFunction | None, webhook: InboundWebhook) -> int | None:
    """Call a handler's `lock` function, and return its result as a number, or None if it needs no lock."""
    name = stringify_id(function(webhook)) if function else None
    if name is None:
        return None
    if not isinstance(name, str):
        raise TypeError(f"lock must return a string, an integer, a UUID or None, not {type(name).__name__}.")
    digest = sha256(f"webhooks_app.inbound {name}".encode(errors="surrogatepass")).digest()
    return int.from_bytes(digest[:8], signed=True)


def try_lock(key: int) -> bool:
    """Take a lock until the current transaction ends, and return False if another one holds it."""
    with open_cursor(get_handler_database()) as tx:
        if connections[tx.alias].vendor == "postgresql":
            tx.execute("SELECT pg_try_advisory_xact_lock(%s)", [key])
            return bool(tx.fetchone()[0])
        # SQLite has one lock for all writers, which even a write of no rows waits for.
        tx.execute("DELETE FROM webhooks_app_handlerrun WHERE id IS NULL")
        return True


def wait_for_lock(row: QuerySet[InboundEvent], event: InboundEvent, key: int) -> None:
    """Give up the claim on an event until the lock is free. This uses up no attempt."""
    now = db_now()
    age = (now - event.received_at).total_seconds()
    delay = backoff(age, minimum=MIN_WAIT_SECONDS, maximum=MAX_POSTPONEMENT_SECONDS)
    # If the event still has the key, its previous wait has ended without its turn.
    is_stuck = event.lock_key == key and age >= REPORTED_AGE_SECONDS
    row.update(
        claim=None,
        attempts=F("attempts") - 1,
        next_at=now + timedelta(seconds=delay),
        lock_key=key,
        error=event.error or (LOCK_UNAVAILABLE if is_stuck else ""),
    )
    if try_lock(key):  # The holder has ended meanwhile, and may not have seen this event.
        wake_next(key)


def wake_next(key: int | None) -> None:
    """Make the first event that waits for a lock due. Call this after the lock has been released."""
    if key is None:
        return
    now = db_now()
    with open_cursor() as tx:
        tx.execute(_WAKE_NEXT.format(lock=tx.dialect.try_lock_sql), {"key": key, "now": now})
