"""Ask PostgreSQL, over a new connection, whether it is working on the statement of another connection."""

import time
from contextlib import closing
from typing import Any, Final

# A session counts as working while it runs a statement and does not wait for its client. COPY can wait for a
# slow client, and `executemany()` is idle between its statements.
_CHECK_SESSION: Final = """
    SELECT (state NOT LIKE 'idle%%' AND wait_event_type IS DISTINCT FROM 'Client')
        OR (state = 'active' AND query ILIKE 'COPY%%')
        OR state_change > clock_timestamp() - %(recent_seconds)s * interval '1 second'
    FROM pg_stat_activity
    WHERE pid = %(pid)s
        AND usename = session_user
"""
# A pooler hides the session's process ID. Any running statement that started with the call may be the one.
_FIND_SIMILAR_STATEMENT: Final = """
    SELECT EXISTS (
        SELECT 1
        FROM pg_stat_activity
        WHERE datname = current_database()
            AND usename = session_user
            AND pid <> pg_backend_pid()
            AND state = 'active'
            AND wait_event_type IS DISTINCT FROM 'Client'
            AND abs(extract(epoch FROM clock_timestamp() - query_start) - %(waited_seconds)s) < %(tolerance)s
    )
"""
# Activity within this share of the wait counts as recent.
_RECENT_SHARE: Final = 0.1
# How far the start of a statement may be from the start of the call, for example because of a pooler's queue.
START_TOLERANCE_SECONDS = 5.0
# PostgreSQL and PgBouncer reject a connection with these words when they are full. Neither driver reports a
# code for a rejected connection.
_SERVER_FULL_WORDS: Final = ("too many", "connection slots", "no more connections")


def is_server_working(probe: Any, backend_pid: int, *, since: float) -> bool:
    """Return whether a call is worth waiting for. The result is False if the server cannot be reached.

    Args:
        probe: An unconnected Django connection with the settings of the one that waits.
        backend_pid: The process ID that the waiting connection was given.
        since: When the call started, on the monotonic clock.
    """
    try:
        # Django's `connect()` would assume a role that may not see the sessions of the login role.
        probe.connection = probe.get_new_connection(probe.get_connection_params())
        with closing(probe.connection), probe.connection.cursor() as cursor:
            waited_seconds = time.monotonic() - since
            recent_seconds = min(_RECENT_SHARE * waited_seconds, 2.0)
            cursor.execute(_CHECK_SESSION, {"recent_seconds": recent_seconds, "pid": backend_pid})
            if (row := cursor.fetchone()) is None:
                cursor.execute(
                    _FIND_SIMILAR_STATEMENT,
                    {"waited_seconds": waited_seconds, "tolerance": START_TOLERANCE_SECONDS},
                )
                row = cursor.fetchone()
            return bool(row[0])
    except Exception as error:  # A custom backend can raise anything.
        # A full server is responsive, and would also reject the replacement of an abandoned connection.
        return any(words in str(error) for words in _SERVER_FULL_WORDS)
    finally:
        probe.connection = None
