"""The interface for destinations other than HTTP: brokers, queues and object storage.

In this package, "broker" means any such destination, and not the Celery broker. To add a destination,
subclass `Broker` and add its dotted path to the DESTINATIONS setting.
"""

import atexit
import json
import threading
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, ClassVar, Final, Protocol
from urllib.parse import parse_qsl, unquote
from weakref import WeakSet

from ..core.addresses.ssrf import Target
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.text.untrusted import sanitize_name
from ..core.validation import InvalidValue
from ..net.request import Certificates, NetOptions
from ..net.responses import Failure
from ..net.sockets import Budget
from ..runtime.process import PerProcess
from .config import Login

# A broker's error code is truncated to this length when it is stored as an attempt's error detail.
MAX_DETAIL_LENGTH: Final = 40
# How many hosts a URL can list, for the built-in brokers that support clusters. These hosts are called seeds,
# because a client connects to one of them first and can then discover the cluster's other nodes.
MAX_SEED_HOSTS: Final = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """The broker connection settings of one endpoint or topic subscription: its URL and credentials.

    Attributes:
        name: A unique name, which also groups pooled connections. For an endpoint, it is `ID:revision`, so it
            changes when the configuration changes. For a topic subscription, it is the subscription's ID.
        target: The parsed and validated URL, with its `scheme`, `host` and `port`.
        path: The decoded path of the URL, without the leading slash.
        options: The decoded query parameters of the URL.
        login: The username and password, or the IAM role.
        certificates: The client certificate and the trusted CA certificates, if any.
        owner: The endpoint owner: `tenant:ID`, `partner:ID` or `platform`.
        connect_timeout: The timeout for opening a connection, in seconds.
        net: The SSRF rules and the other network options from the settings.
    """

    name: str
    target: Target
    path: str
    options: Mapping[str, str]
    login: Login = field(default_factory=Login)
    certificates: Certificates | None = None
    owner: str = ""
    connect_timeout: float = 5.0
    net: NetOptions = field(default_factory=NetOptions)

    @property
    def webhook(self) -> str:
        """The endpoint's ID. Include it in deduplication IDs, because endpoints can share a queue."""
        return self.name.partition(":")[0]


@dataclass(slots=True)
class Record:
    """One event to store on a broker.

    Attributes:
        id: The event ID.
        type: The event type.
        key: The partition key or message group. It is the ordering key, or the event ID if there is none.
        body: The whole event, or only its data in CloudEvents binary mode.
        attributes: The CloudEvents attributes in binary mode. Otherwise empty.
        headers: The webhook headers, including the ID, the timestamp, signatures and custom headers.
        unique: A deduplication ID. It stays the same for automatic retries, and changes for a resend or a
            replay.
        ordered_key: The same as `key` if the endpoint's `ordering` applies to the event. Otherwise empty.
    """

    id: str
    type: str
    key: str
    body: bytes
    media_type: str
    attributes: Mapping[str, str]
    headers: Sequence[tuple[str, str]]
    unique: str
    ordered_key: str = ""

    def named(self, pattern: str) -> str:
        """Replace `$type` and `$key` in a pattern such as `orders.$type` with this event's values."""
        return pattern.replace("$type", self.type).replace("$key", self.key)


class Broker:
    """A destination type that accepts batches of events. All threads of a process share one instance."""

    # The name of the destination type.
    kind: ClassVar[str]
    # The default port for each URL scheme.
    ports: ClassVar[Mapping[str, int]]
    # Other ports that are allowed by default.
    more_ports: ClassVar[Collection[int]] = ()
    # The URL schemes that do not use TLS.
    plain: ClassVar[Collection[str]] = ()
    # How many comma-separated hosts a URL can list. They are available as `place.target.seeds`.
    max_hosts: ClassVar[int] = 1
    # The allowed query parameters.
    options: ClassVar[Collection[str]] = ()
    # The maximum number of events, and the maximum total size of their bodies, in one call to `send()`.
    most_events: ClassVar[int] = 200
    most_bytes: ClassVar[int] = 4_194_304
    # Whether all events in one call to `send()` must have the same `ordered_key`.
    one_key_per_batch: ClassVar[bool] = False
    # How many seconds to buffer events before sending up to `most_events` of them together. With 0, events
    # are sent immediately. If the value is not 0, an endpoint can override it in its URL, as in `?every=30`.
    every: ClassVar[int] = 0
    # Whether messages carry `Record.headers`, which include the signatures.
    sends_headers: ClassVar[bool] = True
    # Whether they also do so in CloudEvents binary mode, where the attributes become headers.
    supports_binary_mode: ClassVar[bool] = True

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the path and the query of a URL. Raises `InvalidValue("url", reason)`."""

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Store the records durably, and set `results[index]` for each one.

        Open connections with `webhooks_app.destinations.connect()`, and pass it `budget`, which holds the
        batch's time and byte limits. If this method raises an exception, every record that has no result yet
        fails with that error.
        """
        raise NotImplementedError

    def failure(self, error: Exception) -> Failure | None:
        """Classify an exception from the client library. Return None to treat it as a network error."""
        return None

    def is_encrypted(self, place: Place) -> bool:
        """Return whether the connection must use TLS."""
        return place.target.scheme not in self.plain


def parse_path_and_query(target: Target, valid_names: Collection[str]) -> tuple[str, dict[str, str]]:
    """Return a URL's decoded path and query. Raises InvalidValue for an unknown or repeated parameter."""
    path, _, query = target.path.partition("?")
    options: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in valid_names:
            names_text = ", ".join(sorted(valid_names)) or "none"
            raise InvalidValue(
                "url",
                translatable(
                    "has the unknown option {name}; valid options: {known}",
                    name=sanitize_name(name),
                    known=names_text,
                ),
            )
        if name in options:
            raise InvalidValue("url", translatable("has the option {name} twice", name=name))
        options[name] = value
    return unquote(path[1:]), options


def stored(receipt: Mapping[str, Any]) -> AttemptResult:
    """Return a successful result. `receipt` says where the broker stored the event, such as its offset."""
    return AttemptResult(body=json.dumps(receipt, separators=(",", ":")).encode())


def refused(error: str, word: object = "") -> AttemptResult:
    """Return a failed result.

    Args:
        error: The attempt's error code, such as `unavailable` or `unauthorized`.
        word: The broker's own error code, which is stored as the error detail. Never pass the broker's error
            message.
    """
    return AttemptResult(error=error, detail=sanitize_name(str(word))[:MAX_DETAIL_LENGTH] if word else "")


class Connection(Protocol):
    """A connection to a broker."""

    def is_quiet(self) -> bool:
        """Return whether the connection can be reused, which means that it is open and has no unread data."""

    def close(self) -> None:
        """Close the connection immediately, without a closing handshake."""


def _get_group_key(place: Place) -> Hashable:
    """Return what must be equal for a connection to be reused.

    The name is not enough. A password in an external secret store can change at any time, and a database that
    has lost commits assigns a revision again.
    """
    return place.name, place.target, place.login, place.certificates


class _IdleConnections[C: Connection]:
    """The connections that a pool holds in one process."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.groups: dict[Hashable, list[tuple[float, C]]] = {}

    def remove_older_than(self, cutoff: float) -> list[C]:
        expired: list[C] = []
        for key, group in list(self.groups.items()):
            expired += [connection for idle_since, connection in group if idle_since < cutoff]
            self.groups[key] = [
                (idle_since, connection) for idle_since, connection in group if idle_since >= cutoff
            ]
            if not self.groups[key]:
                del self.groups[key]
        return expired


class Connections[C: Connection]:
    """A pool of idle connections, grouped by `Place.name`. A connection is used by one thread at a time."""

    # A connection that has been idle for this many seconds is closed instead of reused.
    IDLE: Final = 30.0

    def __init__(self) -> None:
        self._idle: PerProcess[_IdleConnections[C]] = PerProcess(_IdleConnections)
        _pools.add(self)

    def __del__(self) -> None:
        """Close this process's idle connections."""
        self.close()

    def close(self) -> None:
        """Close the idle connections. The pool remains usable."""
        idle = self._idle.get()
        with idle.lock:
            groups = idle.groups
            idle.groups = {}
        for group in groups.values():
            for _, connection in group:
                connection.close()

    def take(self, place: Place, connect: Callable[[], C]) -> C:
        """Remove a usable idle connection from the pool and return it, or call `connect()` to open one."""
        idle = self._idle.get()
        reusable = None
        with idle.lock:
            stale = idle.remove_older_than(monotonic() - self.IDLE)
            group = idle.groups.get(_get_group_key(place), [])
            while group and reusable is None:
                _, connection = group.pop()
                if connection.is_quiet():
                    reusable = connection
                else:
                    stale.append(connection)
        for connection in stale:
            connection.close()
        return connect() if reusable is None else reusable

    def give_back(self, place: Place, connection: C) -> None:
        """Put a connection back in the pool. The connection must have no outstanding requests."""
        idle = self._idle.get()
        with idle.lock:
            idle.groups.setdefault(_get_group_key(place), []).append((monotonic(), connection))


_pools: WeakSet[Connections[Any]] = WeakSet()


@atexit.register
def _close_pools() -> None:
    """Close the idle connections while the modules that their libraries need still exist."""
    for pool in list(_pools):
        pool.close()
