"""Abandon the PostgreSQL connections of the app's threads when they stop responding.

A hung proxy still acknowledges packets, so neither keepalives nor `statement_timeout` end the wait for a
response. A watchdog thread therefore shuts down the socket of an overdue call. The call then fails with
`OperationalError`, like any call on a lost connection.

A slow statement looks the same to the client, and may belong to the project. While a call waits, the watchdog
asks the server what it is doing (see `db.activity`), and extends the deadline if the statement is running.
"""

import logging
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakSet

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.signals import connection_created
from django.db.utils import DatabaseErrorWrapper

from ..runtime.process import PerProcess
from .activity import is_server_working
from .mysql import schema as mysql_schema
from .mysql.session import TIMEOUTS as MYSQL_TIMEOUTS
from .options import override_options

logger = logging.getLogger("webhooks_app.pipeline")

# A call is abandoned after this long without a response or a sign that the server is working on it.
SILENCE_SECONDS = 25.0
# The watchdog counts its checks instead of reading a clock, so that an interruption of this process is not
# mistaken for silence. The server is asked three times before a call is abandoned.
CHECKS_PER_DEADLINE: Final = 25
CHECKS_PER_PROBE: Final = 7
# The project's own options take precedence. Keepalives find dead connections while they are idle.
_DEFAULT_OPTIONS: Final = {
    "connect_timeout": 20,
    "keepalives_idle": 10,
    "keepalives_interval": 3,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}
# libpq's PQTRANS_ACTIVE: a statement has been sent, and its response is incomplete.
_ACTIVE: Final = 1


def supervise_connections() -> None:
    """Give deadlines to all PostgreSQL connections of the calling thread. Call this when a thread starts.

    The thread also connects without psycopg's pool. Celery's prefork workers close the pools before and after
    every task, but the app's threads keep running and need their connections. A long-lived thread would also
    occupy a pooled connection permanently.

    A MySQL outbox gets the driver's own timeouts instead of the watchdog.
    """
    _thread_state.is_supervised = True
    for alias in list(connections):
        with suppress(ImproperlyConfigured):  # The driver of an unused database may be missing.
            connection = connections[alias]
            if connection.vendor == "postgresql" and not connection.in_atomic_block:
                connection.close()
                supervise_connection(connection)
            elif mysql_schema.is_outbox(alias) and not connection.in_atomic_block:
                connection.close()
                connection.settings_dict = override_options(connection, defaults=MYSQL_TIMEOUTS)


def supervise_connection(
    connection: Any, *, defaults: Mapping[str, Any] = {}, overrides: Mapping[str, Any] = {}
) -> None:
    """Give deadlines and additional options to one closed PostgreSQL connection, and bypass the pool."""
    has_pool = connection.settings_dict["OPTIONS"].get("pool")
    connection.settings_dict = override_options(
        connection,
        defaults={**_DEFAULT_OPTIONS, **defaults},
        overrides={**overrides, "pool": None} if has_pool else overrides,
    )
    watch_connection(connection)


def watch_connection(connection: Any, *, can_extend: bool = True) -> None:
    """Give deadlines to the calls that the calling thread makes on one of Django's connections."""
    counter = connection.wrap_database_errors
    if not isinstance(counter, _CallCounter):
        counter = connection.wrap_database_errors = _CallCounter(connection, can_extend=can_extend)
    counter.thread = threading.current_thread()  # The connection can come from a thread that has ended.
    _watchdog.get().add(counter)


def get_confirmed_wait_time(thread: threading.Thread) -> float:
    """Return the monotonic time at which a server last confirmed that it was running a call of `thread`."""
    counters = _watchdog.get().list_counters()
    return max((counter.confirmed_at for counter in counters if counter.thread is thread), default=0.0)


def _watch_new_connection(*, connection: Any, **_: object) -> None:
    """Watch a database that the project added after the thread had started."""
    if connection.vendor == "postgresql" and getattr(_thread_state, "is_supervised", False):
        watch_connection(connection)


@dataclass(slots=True)
class _Wait:
    """The watchdog's observations of one call. `noticed_at` is on the monotonic clock."""

    call_number: int
    noticed_at: float
    silent_checks: int = 0
    is_reported: bool = False


class _CallCounter(DatabaseErrorWrapper):
    """Counts the calls on a connection. Django enters this context manager around each call to the driver."""

    def __init__(self, connection: Any, *, can_extend: bool) -> None:
        super().__init__(connection)
        self.wrapper: Any
        self.calls = 0
        self.confirmed_at = 0.0
        self.thread = threading.current_thread()
        self._can_extend = can_extend
        self._wait = _Wait(-1, 0.0)

    def __enter__(self) -> None:
        self.calls += 1

    def check(self) -> None:
        """Probe or abandon the current call if it is overdue. Only the watchdog thread calls this."""
        wait = self._wait
        driver_connection = self.wrapper.connection
        if (
            wait.call_number != self.calls
            or driver_connection is None
            or driver_connection.closed
            or driver_connection.info.transaction_status != _ACTIVE
        ):
            self._wait = _Wait(self.calls, time.monotonic())
            return
        wait.silent_checks += 1
        if wait.silent_checks >= CHECKS_PER_DEADLINE:
            self._abandon(driver_connection, wait)
            wait.silent_checks = 0
        elif self._can_extend and wait.silent_checks % CHECKS_PER_PROBE == 0:
            arguments = (driver_connection.info.backend_pid, wait)
            threading.Thread(target=self._probe, args=arguments, name="webhooks-probe", daemon=True).start()

    def _probe(self, backend_pid: int, wait: _Wait) -> None:
        """Extend the call's deadline if the server is working on it."""
        probe = type(self.wrapper)(self.wrapper.settings_dict, self.wrapper.alias)
        watch_connection(probe, can_extend=False)
        if not is_server_working(probe, backend_pid, since=wait.noticed_at):
            return
        wait.silent_checks = 0
        self.confirmed_at = time.monotonic()
        seconds = self.confirmed_at - wait.noticed_at
        if seconds > SILENCE_SECONDS and not wait.is_reported:
            wait.is_reported = True
            message = "Thread %s has waited %.0f s for a statement that database %s is still running."
            logger.warning(message, self.thread.name, seconds, self.wrapper.alias)

    def _abandon(self, driver_connection: Any, wait: _Wait) -> None:
        with socket.socket(fileno=socket.dup(driver_connection.fileno())) as stream:
            # After another call, the descriptor's number may belong to a different socket.
            if wait.call_number != self.calls or _has_unread_data(stream):
                return
            if self._can_extend:
                message = "Database %s did not respond to thread %s for %.0f s. The connection is abandoned."
                logger.error(message, self.wrapper.alias, self.thread.name, SILENCE_SECONDS)
            stream.shutdown(socket.SHUT_RDWR)


def _has_unread_data(stream: socket.socket) -> bool:
    stream.setblocking(False)  # libpq's sockets are always non-blocking.
    try:
        return bool(stream.recv(1, socket.MSG_PEEK))
    except BlockingIOError:
        return False


class _Watchdog:
    """The thread that checks a process's connections. It runs while a supervised thread is alive."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counters: WeakSet[_CallCounter] = WeakSet()
        self._is_running = False

    def add(self, counter: _CallCounter) -> None:
        with self._lock:
            self._counters.add(counter)
            if not self._is_running:
                with suppress(RuntimeError):  # The thread limit is reached. The next call retries.
                    threading.Thread(target=self._run, name="webhooks-deadlines", daemon=True).start()
                    self._is_running = True

    def list_counters(self) -> list[_CallCounter]:
        with self._lock:
            return list(self._counters)

    def _run(self) -> None:
        while self._check_all():
            time.sleep(SILENCE_SECONDS / CHECKS_PER_DEADLINE)

    def _check_all(self) -> bool:
        """Check each connection, and return whether any is left."""
        with self._lock:
            counters = [counter for counter in self._counters if counter.thread.is_alive()]
            self._is_running = bool(counters)
        for counter in counters:
            try:
                counter.check()
            except Exception:  # The connection was closed meanwhile, or no thread could be started.
                logger.debug("Could not check a database connection.", exc_info=True)
        return bool(counters)


_thread_state = threading.local()
_watchdog = PerProcess(_Watchdog)
connection_created.connect(_watch_new_connection, dispatch_uid="webhooks_app.db.deadlines")
