"""Find what keeps PostgreSQL from removing the queue's dead rows, such as a backup or a long transaction."""

import logging
from datetime import datetime
from typing import Final

from django.db import connections

from ..conf import current
from ..core.monitoring.old_snapshots import HolderKind, OldestSnapshot, can_delay_events, describe_snapshot
from ..db import transactions
from ..db.optional_queries import is_rejection, log_rejection

logger = logging.getLogger("webhooks_app.alerts")

TIMEOUT_SECONDS: Final = 2.0

# An unprivileged role sees all of these columns for other roles' sessions, except `xact_start` and
# `leader_pid`. It does not see `backend_type`, so an autovacuum worker is recognized by having no role.
#
# A snapshot affects only its own database, but a writing transaction affects the whole server: every later
# snapshot is as old as that transaction. Among holders of the same age, the writer is therefore the cause.
_FIND_OLDEST_SNAPSHOT: Final = f"""
    WITH sessions AS (
        SELECT pid, application_name, datname, xact_start, backend_xid, backend_xmin
        FROM pg_stat_activity
        WHERE pid <> pg_backend_pid()
            AND usesysid IS NOT NULL
            AND COALESCE(leader_pid, pid) NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
    ),
    holders (kind, pid, name, database, since, xid, is_writer) AS (
        SELECT '{HolderKind.PROCESS}', pid, application_name, datname, xact_start, backend_xid, TRUE
        FROM sessions
        UNION ALL
        SELECT '{HolderKind.PROCESS}', pid, application_name, datname, xact_start, backend_xmin, FALSE
        FROM sessions
        WHERE datname = current_database()
        UNION ALL
        SELECT '{HolderKind.STANDBY}', pid, application_name, '', NULL, backend_xmin, FALSE
        FROM sessions
        WHERE datname IS NULL
            AND pid IN (SELECT pid FROM pg_stat_replication)
        UNION ALL
        SELECT '{HolderKind.SLOT}', NULL, slot_name::text, '', NULL, xmin, FALSE
        FROM pg_replication_slots
        UNION ALL
        SELECT '{HolderKind.PREPARED}', NULL, gid, database, prepared, transaction, TRUE
        FROM pg_prepared_xacts
    )
    SELECT
        kind,
        pid,
        name,
        database,
        since,
        GREATEST(age(xid), 0) AS age_transactions,
        (
            SELECT COALESCE(SUM(n_dead_tup), 0)::bigint
            FROM pg_stat_user_tables
            WHERE relid IN (
                to_regclass('webhooks_app_outboxentry'),
                to_regclass('webhooks_app_delivery'),
                to_regclass('webhooks_app_endpointstate')
            )
        ) AS dead_rows
    FROM holders
    WHERE xid IS NOT NULL
    ORDER BY age(xid) DESC, is_writer DESC, since, pid
    LIMIT 1
"""


def find_oldest_snapshot(alias: str) -> OldestSnapshot | None:
    """Return the oldest snapshot, or None if the database is not PostgreSQL or the lookup fails."""
    if connections[alias].vendor != "postgresql":
        return None
    try:
        with transactions.statement_timeout(alias, TIMEOUT_SECONDS), transactions.open_cursor(alias) as tx:
            tx.execute(_FIND_OLDEST_SNAPSHOT)
            row = tx.fetchone()
    except Exception as error:  # The lookup only adds a detail, so it must not prevent a report.
        if is_rejection(error):
            log_rejection(alias, "find old snapshots", error)
        else:
            logger.info("Could not look for old snapshots in database %s (%s).", alias, type(error).__name__)
        return None
    if row is None:
        return OldestSnapshot()
    kind, *details = row
    return OldestSnapshot(HolderKind(kind), *details)


def add_snapshot_advice(fix: str, alias: str, now: datetime) -> str:
    """Extend the advice about late events in a database, if an old snapshot can explain the delay.

    The events of every outbox also depend on the delivery database.
    """
    for inspected_alias in dict.fromkeys((alias, current().DATABASE)):
        snapshot = find_oldest_snapshot(inspected_alias)
        if snapshot and can_delay_events(snapshot, now):
            return f"{fix} {describe_snapshot(inspected_alias, snapshot, now)}"
    return fix
