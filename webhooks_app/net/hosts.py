"""What the `curl` transport knows about its connections to each host."""

from collections.abc import Hashable
from typing import TYPE_CHECKING, Final

from ..core.http.spreading import GROUP_COUNT
from . import tls

if TYPE_CHECKING:
    from .transfer import Transfer

_MAX_REMEMBERED_HOSTS: Final = 4_096
# Far more than the timeouts that can follow each other during a connection's life.
_GENERATIONS: Final = 256


def remember_host(hosts: dict[tuple[str, int], None], origin: tuple[str, int]) -> None:
    """Add a host and port to an ordered set, and remove the oldest entry if the set is full."""
    hosts[origin] = None
    if len(hosts) > _MAX_REMEMBERED_HOSTS:
        del hosts[next(iter(hosts))]


class Group:
    """The requests to a host that may use the same connections.

    Attributes:
        generation: A request reuses only the connections that were opened with the current value. It
            increases when a connection falls silent, as one does if a proxy's own connection is dead.
        address: The first address of the last request that could open a connection, or "" if there has been
            none. A proxy is asked to connect to it.
        opener: The request that may be opening a connection, until it has one or fails.
        waiters: The requests that wait for the opener, as an ordered set.
    """

    __slots__ = ("address", "generation", "number", "opener", "waiters")

    def __init__(self, number: int) -> None:
        self.number = number
        self.generation = 0
        self.address = ""
        self.opener: Transfer | None = None
        self.waiters: dict[Transfer, None] = {}

    def format_ciphers(self) -> str:
        """Return a cipher list that is unique to this group and generation.

        libcurl has no call that selects or retires a connection, but reuses one only if its TLS options are
        the same. OpenSSL ignores the additional separators.
        """
        return ":" * self.number + tls.CIPHERS + ":" * (self.generation % _GENERATIONS)


class HostState:
    """The connections to one host and port.

    Attributes:
        connections: The number of open connections.
        groups: The groups that have had a request, by number.
        group_sizes: The number of requests in each group.
        active_requests: The number of requests in all groups.
        body_bytes: The total size of their bodies.
        is_multiplexed: Whether the last response used HTTP/2, so that requests can share a connection.
        needs_http1: The host rejected a request over HTTP/2 and then responded to it over HTTP/1.1, or has
            sent headers that HTTP/2 forbids.
    """

    __slots__ = (
        "active_requests",
        "body_bytes",
        "connections",
        "group_sizes",
        "groups",
        "is_multiplexed",
        "key",
        "needs_http1",
    )

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.connections = 0
        self.groups: dict[int, Group] = {}
        self.group_sizes = [0] * GROUP_COUNT
        self.active_requests = 0
        self.body_bytes = 0
        self.is_multiplexed = False
        self.needs_http1 = False

    @property
    def has_free_connection(self) -> bool:
        """Whether libcurl may be able to send another request without opening a connection."""
        return self.connections > (0 if self.is_multiplexed else self.active_requests)
