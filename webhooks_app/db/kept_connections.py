"""Pass open database connections from one short-lived thread to the next, as CONN_MAX_AGE allows."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from django.db import Error, connections

from .deadlines import supervise_connections, watch_connection
from .schemas import reset_tenant

# The default of psycopg's pool.
_POOL_LIFETIME_SECONDS: Final = 3_600.0


class _Idle(NamedTuple):
    """The connections of a thread that has ended. `since` is on the monotonic clock."""

    connections: list[Any]
    since: float


class KeptConnections:
    """The open connections that no thread is using. Each may live `extra_seconds` beyond CONN_MAX_AGE."""

    def __init__(self, *, extra_seconds: float = 0.0) -> None:
        self._extra_seconds = extra_seconds
        self._lock = threading.Lock()
        self._idle: list[_Idle] = []

    @contextmanager
    def use(self) -> Iterator[None]:
        """Run a new thread's work with supervised connections. After an exception, they are closed."""
        supervise_connections()
        for connection in connections.all(initialized_only=True):
            _follow_pool_settings(connection)
        with self._lock:
            kept = self._idle.pop().connections if self._idle else []
        try:
            for connection in kept:
                _adopt(connection)
            deadlines = {connection.alias: connection.close_at for connection in kept}
            yield
            for connection in connections.all(initialized_only=True):
                if connection.close_at not in (None, deadlines.get(connection.alias)):  # It is new.
                    connection.close_at += self._extra_seconds
            reusable = [each for each in connections.all(initialized_only=True) if _prepare_for_reuse(each)]
        except BaseException:
            connections.close_all()
            raise
        if reusable:
            with self._lock:
                self._idle.append(_Idle(reusable, time.monotonic()))

    def close_idle(self, seconds: float) -> None:
        """Close the connections that have been idle for at least this long."""
        cutoff = time.monotonic() - seconds
        with self._lock:
            expired = [idle for idle in self._idle if idle.since <= cutoff]
            self._idle = [idle for idle in self._idle if idle.since > cutoff]
        for idle in expired:
            for connection in idle.connections:
                with suppress(Error):
                    connection.close()


def _follow_pool_settings(connection: Any) -> None:
    """Keep a connection for as long as the project's pool would, which a supervised thread bypasses."""
    pool = connections.settings[connection.alias]["OPTIONS"].get("pool")
    options = pool if isinstance(pool, dict | frozendict) else {}
    # Only a new connection is certain to be as clean as the pool's `reset` function would leave it.
    if pool and connection.vendor == "postgresql" and not options.get("reset"):
        connection.settings_dict["CONN_MAX_AGE"] = options.get("max_lifetime", _POOL_LIFETIME_SECONDS)


def _adopt(connection: Any) -> None:
    connections[connection.alias] = connection
    if connection.vendor == "postgresql":
        watch_connection(connection)
    connection.close_if_unusable_or_obsolete()
    # Whatever CONN_HEALTH_CHECKS says, a restart of the server must not cost an event an attempt.
    if connection.connection is not None and not connection.is_usable():
        connection.close()
    connection.health_check_done = True


def _prepare_for_reuse(connection: Any) -> bool:
    """Close a connection as Django does after a request, or else return True."""
    connection.close_if_unusable_or_obsolete()
    if connection.connection is None or connection.in_atomic_block:
        return False
    reset_tenant(connection)
    if not connection.allow_thread_sharing:
        connection.inc_thread_sharing()
    return True
