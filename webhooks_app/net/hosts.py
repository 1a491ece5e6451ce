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
            increases to retire a connection, such as one that falls silent because a proxy's own is dead.
        address: The first address of the last request that could open a connection, or "" if there has been
            none. A proxy is asked to connect to it.
        opener: The request that may be opening a connection, until it has one or fails.
        responded_at: When a request last ended with a response.
        waiters: The requests that wait for the opener, as an ordered set.
        working_generation: The generation of the last request sent, or None if an opener has had to connect
            since then.
    """

    __slots__ = ("address", "generation", "number", "opener", "responded_at", "waiters", "working_generation")

    def __init__(self, number: int) -> None:
        self.number = number
        self.generation = 0
        self.address = ""
        self.opener: Transfer | None = None
        self.responded_at = 0.0
        self.waiters: dict[Transfer, None] = {}
        self.working_generation: int | None = None

    def format_ciphers(self) -> str:
        """Return a cipher list that is unique to this group and generation.

        libcurl has no call that selects or retires a connection, but reuses one only if its TLS options are
        the same. OpenSSL ignores the additional separators.
        """
        return ":" * self.number + tls.CIPHERS + ":" * (self.generation % _GENERATIONS)


class HostState:
    """The connections to one host and port.

    Attributes:
        sockets: The group and the generation for which each open socket was created, by its number.
        groups: The groups that have had a request, by number.
        group_sizes: The number of requests in each group.
        active_requests: The number of requests in all groups.
        body_bytes: The total size of their bodies.
        full_until: Until then, requests join only groups with a connection, because a further one failed.
        is_multiplexed: Whether the last response used HTTP/2, so that requests can share a connection.
        needs_http1: The host rejected a request over HTTP/2 and then responded to it over HTTP/1.1, or has
            sent headers that HTTP/2 forbids.
    """

    __slots__ = (
        "active_requests",
        "body_bytes",
        "full_until",
        "group_sizes",
        "groups",
        "is_multiplexed",
        "key",
        "needs_http1",
        "sockets",
    )

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.sockets: dict[int, tuple[Group, int]] = {}
        self.groups: dict[int, Group] = {}
        self.group_sizes = [0] * GROUP_COUNT
        self.active_requests = 0
        self.body_bytes = 0
        self.full_until = 0.0
        self.is_multiplexed = False
        self.needs_http1 = False

    def find_connected_groups(self) -> set[int]:
        """Return the numbers of the groups that have a connection, or are opening one."""
        return {group.number for group, generation in self.sockets.values() if generation == group.generation}

    def find_working_groups(self) -> set[int]:
        """Return the numbers of the groups whose connection has carried a request."""
        groups = (self.groups[number] for number in self.find_connected_groups())
        return {group.number for group in groups if group.working_generation == group.generation}

    def retire_silent_groups(self, silent: Group, *, since: float) -> None:
        """Retire a silent connection, and the idle ones that have not responded in the meantime either.

        A host's connections tend to die together, and each would otherwise cost a timeout. The idle ones
        cannot be checked.
        """
        for group in self.groups.values():
            if group is silent or (not self.group_sizes[group.number] and group.responded_at < since):
                group.generation += 1

    @property
    def has_free_connection(self) -> bool:
        """Whether libcurl may be able to send another request without opening a connection."""
        return len(self.sockets) > (0 if self.is_multiplexed else self.active_requests)
