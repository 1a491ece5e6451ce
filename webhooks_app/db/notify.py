"""Send and receive PostgreSQL's notifications, with psycopg 3 or psycopg2."""

import secrets
import selectors
from contextlib import closing
from typing import Any, Final

from django.db import OperationalError

from .drivers import execute_directly, is_psycopg3
from .optional_queries import is_direct
from .options import override_options

# How long a probe waits for its own notification.
PROBE_SECONDS: Final = 2.0
# libpq's PQTRANS_IDLE: the session is not in a transaction.
_IDLE: Final = 0
# Unlike the default, these selectors need no system calls to set them up. Windows has no poll().
_Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)


def can_notify(connection: Any) -> bool:
    """Return whether a connection to PostgreSQL is already open, and is outside a transaction.

    A transaction that notifies takes a lock on the whole server while it commits.
    """
    return bool(
        connection.vendor == "postgresql"
        and connection.connection is not None
        and connection.autocommit
        and not connection.in_atomic_block
        and connection.connection.info.transaction_status == _IDLE
    )


def notify(connection: Any, channel: str, *payloads: str) -> None:
    """Notify a channel in one transaction. The strings become part of the SQL, so they must not be input."""
    execute_directly(connection, "; ".join(f"NOTIFY {channel}, '{payload}'" for payload in payloads))


class Subscription:
    """The notifications on one channel. It lasts as long as the connection's current session."""

    def __init__(self, connection: Any, channel: str) -> None:
        self._connection = connection
        self._channel = channel
        self._payloads: list[str] = []
        connection.ensure_connection()
        if is_psycopg3(connection):  # It passes on the notifications that arrive during a statement.
            connection.connection.add_notify_handler(lambda message: self._payloads.append(message.payload))
        self.renew()

    def renew(self) -> None:
        """Listen again, which raises an error if the server hangs or is no longer the primary."""
        execute_directly(self._connection, f"LISTEN {self._channel}")
        # A switchover can leave the former primary's sessions open, and LISTEN still succeeds there.
        if self._connection.connection.info.parameter_status("default_transaction_read_only") == "on":
            raise OperationalError("The database is read-only, so no notification can arrive.")

    def receive(self, seconds: float) -> list[str]:
        """Wait up to `seconds` for notifications, and return their payloads."""
        session = self._connection.connection
        with self._connection.wrap_database_errors, _Selector() as selector:
            selector.register(session.fileno(), selectors.EVENT_READ)
            self._read(session)
            if not self._payloads and selector.select(seconds):
                self._read(session)
        payloads = self._payloads
        self._payloads = []
        return payloads

    def _read(self, session: Any) -> None:
        if is_psycopg3(self._connection):
            session.pgconn.consume_input()
            while message := session.pgconn.notifies():
                self._payloads.append(message.extra.decode(errors="replace"))
        else:
            session.poll()
            self._payloads.extend(message.payload for message in session.notifies)
            session.notifies.clear()


def receives_notifications(connection: Any) -> bool:
    """Return whether notifications reach a connection. Behind a transaction pooler, they do not."""
    if connection.vendor != "postgresql":
        return False
    if is_direct(connection):
        return True
    # A pooler gives the listening session to other clients, so nothing must use the channel again.
    channel = f"webhooks_app_probe_{secrets.token_hex(8)}"
    with closing(_copy_connection(connection)) as listener, closing(_copy_connection(connection)) as sender:
        subscription = Subscription(listener, channel)
        sender.ensure_connection()
        notify(sender, channel, "")
        return bool(subscription.receive(PROBE_SECONDS))


def _copy_connection(connection: Any) -> Any:
    """Return a new connection to the same database, which does not come from psycopg's pool."""
    has_pool = connection.settings_dict["OPTIONS"].get("pool")
    options = override_options(connection, defaults={}, overrides={"pool": None} if has_pool else {})
    return type(connection)(options, connection.alias)
