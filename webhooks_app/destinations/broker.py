"""The interface for destinations other than HTTP: brokers, queues and object storage.

To add a destination, subclass `Broker` and add its dotted path to the DESTINATIONS setting.
"""

import json
import os
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, ClassVar, Final, Generic, Protocol, TypeVar
from urllib.parse import parse_qsl, unquote
from weakref import WeakMethod

from ..core.ssrf import Target
from ..core.states import AttemptResult
from ..core.texts import say
from ..core.untrusted import format_field_name
from ..core.validation import InvalidValue
from ..net.request import Certificates, NetOptions
from ..net.responses import Failure
from ..net.sockets import Budget
from .config import Login

# The maximum length of a broker's error code in an attempt.
MAX_WORD: Final = 40
# The `max_hosts` of the built-in brokers that support clusters.
MAX_SEED_HOSTS: Final = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """The address and credentials of one endpoint on a broker.

    Attributes:
        name: A unique name for the endpoint and its revision.
        path: The decoded path of the URL, without the leading slash.
        options: The decoded query parameters of the URL.
        owner: The endpoint owner.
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
        key: The partition or group key.
        body: The whole event, or only its data in CloudEvents binary mode.
        attributes: The CloudEvents attributes in binary mode. Otherwise empty.
        headers: The webhook headers, including the ID, the timestamp, signatures and custom headers.
        unique: A deduplication ID. It stays the same for automatic retries and changes for manual ones.
    """

    id: str
    type: str
    key: str
    body: bytes
    media_type: str
    attributes: Mapping[str, str]
    headers: Sequence[tuple[str, str]]
    unique: str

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
    # The limits for one call to `send()`.
    most_events: ClassVar[int] = 200
    most_bytes: ClassVar[int] = 4_194_304
    # How many seconds to buffer events before sending up to `most_events` of them together. The URL's `every`
    # parameter overrides this. With 0, events are sent immediately.
    every: ClassVar[int] = 0

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the path and the query of a URL. Raises InvalidValue for the `url` field."""

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Store the records durably, and set `results[index]` for each one.

        Open connections with `webhooks_app.destinations.connect()`, and finish within the budget. An
        exception becomes the result of every record that has no result yet.
        """
        raise NotImplementedError

    def failure(self, error: Exception) -> Failure | None:
        """Classify an exception from the client library. Return None to treat it as a network error."""
        return None

    def is_encrypted(self, place: Place) -> bool:
        """Return whether the connection must use TLS."""
        return place.target.scheme not in self.plain


def query_of(target: Target, known: Collection[str]) -> tuple[str, dict[str, str]]:
    """Return a URL's decoded path and query. Raises InvalidValue for an unknown or repeated parameter."""
    path, _, query = target.path.partition("?")
    options: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in known:
            listed = ", ".join(sorted(known)) or "none"
            raise InvalidValue(
                "url",
                say(
                    "has the unknown option {name}; valid options: {known}",
                    name=format_field_name(name),
                    known=listed,
                ),
            )
        if name in options:
            raise InvalidValue("url", say("has the option {name} twice", name=name))
        options[name] = value
    return unquote(path[1:]), options


def stored(receipt: Mapping[str, Any]) -> AttemptResult:
    """Return a successful result. `receipt` describes where the broker stored the event."""
    return AttemptResult(body=json.dumps(receipt, separators=(",", ":")).encode())


def refused(error: str, word: object = "") -> AttemptResult:
    """Return a failed result. Pass the broker's error code as `word`, never its error message."""
    return AttemptResult(error=error, detail=format_field_name(str(word))[:MAX_WORD] if word else "")


class Connection(Protocol):
    """A connection to a broker."""

    def is_quiet(self) -> bool:
        """Return whether the connection is still open and has no unread data."""

    def close(self) -> None:
        """Close the connection immediately, without a closing handshake."""


C = TypeVar("C", bound=Connection)


class Connections(Generic[C]):
    """A pool of idle connections, grouped by `Place.name`. A connection is used by one thread at a time."""

    # The idle timeout in seconds.
    IDLE: Final = 30.0

    def __init__(self) -> None:
        self._reset()
        # A forked child must not use the parent's connections, and it may have inherited a held lock.
        weak_reset = WeakMethod(self._reset)
        os.register_at_fork(after_in_child=lambda: (reset := weak_reset()) and reset())

    def _reset(self) -> None:
        self._lock = threading.Lock()
        # The key includes the login, because a referenced password can change without a new revision.
        self._idle: dict[tuple[str, Login], list[tuple[float, C]]] = {}
        self._pid = os.getpid()

    def __del__(self) -> None:
        """Close the idle connections, unless they belong to the parent process."""
        if self._pid == os.getpid():
            self.close()

    def close(self) -> None:
        """Close the idle connections. The pool remains usable."""
        with self._lock:
            groups, self._idle = self._idle, {}
        for idle in groups.values():
            for _, connection in idle:
                connection.close()

    def take(self, place: Place, connect: Callable[[], C]) -> C:
        """Return a usable idle connection, or call `connect()` to open one."""
        with self._lock:
            stale, reusable = self._remove_expired(), None
            idle = self._idle.get((place.name, place.login), [])
            while idle and reusable is None:
                _, connection = idle.pop()
                if connection.is_quiet():
                    reusable = connection
                else:
                    stale.append(connection)
        for connection in stale:
            connection.close()
        return connect() if reusable is None else reusable

    def give_back(self, place: Place, connection: C) -> None:
        """Return a connection to the pool. It must have no outstanding requests."""
        with self._lock:
            self._idle.setdefault((place.name, place.login), []).append((monotonic(), connection))

    def _remove_expired(self) -> list[C]:
        cutoff, expired = monotonic() - self.IDLE, list[C]()
        for name, idle in list(self._idle.items()):
            expired += [connection for since, connection in idle if since < cutoff]
            self._idle[name] = [(since, connection) for since, connection in idle if since >= cutoff]
            if not self._idle[name]:
                del self._idle[name]
        return expired
