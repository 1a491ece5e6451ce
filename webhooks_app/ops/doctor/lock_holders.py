"""Find and describe the PostgreSQL session that holds a fan-out lock."""

import logging
from datetime import timedelta
from typing import Final, NamedTuple

from django.db import Error, connections

from ... import conf
from ...core.text.untrusted import sanitize_name
from ...db import transactions
from ...db.optional_queries import is_rejection, log_rejection

logger = logging.getLogger("webhooks_app.alerts")

TIMEOUT_SECONDS: Final = 2.0
# During a backlog, a healthy worker holds the lock most of the time, but in much shorter transactions.
MIN_BLOCKING_TIME: Final = timedelta(seconds=10)

# `pg_locks` does not list row locks. Instead, a row's `xmax` is the transaction that last locked it.
_FIND_LOCK_HOLDER: Final = """
    SELECT holder.pid,
        holder.application_name,
        host(holder.client_addr),
        clock_timestamp() - holder.xact_start
    FROM webhooks_app_pipelinelock pipeline_lock
    JOIN pg_stat_activity holder ON holder.backend_xid = pipeline_lock.xmax
    WHERE pipeline_lock.name = %(name)s
        AND holder.pid <> pg_backend_pid()
"""


class LockHolder(NamedTuple):
    """A session. PostgreSQL hides the address and the transaction's age of other roles' sessions."""

    pid: int
    application: str
    address: str | None
    transaction_age: timedelta | None


def find_lock_holder(lock_name: str) -> LockHolder | None:
    """Return the session that holds a named lock, or None if there is none or the lookup is not possible."""
    alias = conf.current().DATABASE
    if connections[alias].vendor != "postgresql":
        return None
    try:
        with transactions.statement_timeout(alias, TIMEOUT_SECONDS), transactions.open_cursor() as tx:
            tx.execute(_FIND_LOCK_HOLDER, {"name": lock_name})
            row = tx.fetchone()
    except (Error, transactions.StatementTimeout) as error:
        if is_rejection(error):
            log_rejection(alias, "find the holder of a lock", error)
        else:
            logger.info(
                "Could not look for a lock's holder in database %s (%s).", alias, type(error).__name__
            )
        return None
    return LockHolder(*row) if row else None


def choose_fan_out_advice(usual_advice: str, lock_name: str) -> str:
    """Return the advice for late events. Another worker does not help while a session keeps the lock."""
    holder = find_lock_holder(lock_name)
    if holder is None:
        return usual_advice
    remedy = (
        f"end the session with 'SELECT pg_terminate_backend({holder.pid})', which loses no events. "
        'See "Dead and frozen workers" in the manual.'
    )
    session = _describe_session(holder)
    if holder.transaction_age is None:  # The holder may be a healthy worker.
        return f"{usual_advice} {session} holds the fan-out lock. If no events are sent at all, {remedy}"
    if holder.transaction_age < MIN_BLOCKING_TIME:
        return usual_advice
    return (
        f"{session} holds the fan-out lock, in a transaction that began "
        f"{holder.transaction_age.total_seconds():.0f} s ago. If its worker is dead or frozen, {remedy}"
    )


def _describe_session(holder: LockHolder) -> str:
    details = [f"database {conf.current().DATABASE}"]
    if holder.application:
        details.append(f'application "{sanitize_name(holder.application)}"')
    if holder.address:
        details.append(f"client {holder.address}")
    return f"PostgreSQL process {holder.pid} ({', '.join(details)})"
