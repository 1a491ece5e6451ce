"""Move the connections of long-lived threads to the new primary after a switchover.

A thread that finds no work never writes, so a former primary gives it no error. Each long-lived thread
therefore asks whether its connections are read-only.

A database that loses commits also assigns keys and revisions again, so a cached endpoint is also identified
by its public ID and the time of its last change. See `ConfigVersion` in `destinations.config`.
"""

import logging
import math
import threading
import time

from django.db import Error, connections

from ..conf import current
from ..runtime.instrumentation import instrumentation
from ..runtime.logs import LogLimiter
from .reconnect import close_broken_connections
from .rejected_writes import is_read_only

logger = logging.getLogger("webhooks_app.pipeline")

# How often a thread asks whether its connections have become read-only.
READ_ONLY_CHECK_SECONDS = 20.0

_thread_state = threading.local()
_log_limiter = LogLimiter()


def refresh_connections() -> None:
    """Close this thread's broken connections and, at an interval, its read-only ones.

    Each long-lived thread calls this between its units of work.
    """
    close_broken_connections()
    if time.monotonic() >= getattr(_thread_state, "checked_at", -math.inf) + READ_ONLY_CHECK_SECONDS:
        _thread_state.checked_at = time.monotonic()
        with instrumentation(is_enabled=False):
            close_read_only_connections()


def close_read_only_connections() -> None:
    """Close this thread's read-only connections to the app's databases, so that it finds the new primary.

    A switchover can leave the former primary's sessions open. A thread that finds no work there never writes,
    so it gets no error. The project's other databases may be replicas, and are left alone.
    """
    for connection in connections.all(initialized_only=True):
        is_idle = connection.connection is not None and connection.get_autocommit()
        if is_idle and connection.alias in current().database_aliases:
            try:
                if not is_read_only(connection.alias):
                    continue
                if _log_limiter.allow(connection.alias):
                    logger.warning("Database %s is read-only. The worker connects again.", connection.alias)
            except Error:  # The next query reconnects, and reports an outage.
                pass
            connection.close()
