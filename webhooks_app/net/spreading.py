"""Spread the `curl` transport's requests over groups, by the rule in `core/http/spreading.py`.

While one request opens a group's connection, the group's other requests wait outside libcurl. Its option
PIPEWAIT would make them wait for the handshakes of other groups too.
"""

from collections.abc import Container, Iterator
from math import inf
from time import monotonic
from typing import Final

from ..core.http.spreading import GROUP_COUNT, choose_group, get_handshake_wait
from .expiry import Deadlines
from .hosts import Group, remember_host
from .silence import shut_down
from .transfer import Transfer

# How long a host that stays busy gets no further connections after one has failed.
MAX_FULL_SECONDS: Final = 60.0


class Spreader:
    """Assigns a loop's requests to groups. All requests to a host that may lack HTTP/2 join its first."""

    def __init__(self) -> None:
        # The hosts and ports whose last response used HTTP/2. An entry outlasts the host's connections.
        self._http2_hosts: dict[tuple[str, int], None] = {}
        self._wait_ends = Deadlines()

    def note_protocol(self, origin: tuple[str, int], *, is_http2: bool) -> None:
        """Remember the protocol of a host's response."""
        self._http2_hosts.pop(origin, None)
        if is_http2:
            remember_host(self._http2_hosts, origin)

    def join_group(self, transfer: Transfer) -> None:
        """Put a request in a group of its host, and set `is_waiting` if it must wait for the connection."""
        host = transfer.host
        number = 0
        may_wait = monotonic() < transfer.wait_ends_at
        origin = transfer.target.host, transfer.target.port
        is_spread = origin in self._http2_hosts and not transfer.uses_http1
        if is_spread:
            number = choose_group(host.group_sizes, _find_avoided_groups(transfer, may_wait=may_wait))
        group = transfer.group = host.groups.get(number) or host.groups.setdefault(number, Group(number))
        host.group_sizes[number] += 1
        host.active_requests += 1
        host.body_bytes += len(transfer.request.body)
        if not is_spread:
            return
        if group.opener is None:
            if transfer.addresses:
                group.opener = transfer
        elif may_wait and not transfer.is_retry:  # A repeated request always opens its own connection.
            self._start_waiting(transfer)

    def _start_waiting(self, transfer: Transfer) -> None:
        transfer.is_waiting = True
        transfer.group.waiters[transfer] = None
        if transfer.wait_ends_at == inf:
            seconds = get_handshake_wait(transfer.request.connect_timeout, transfer.request.total_timeout)
            transfer.wait_ends_at = monotonic() + seconds
            self._wait_ends.add(transfer, transfer.wait_ends_at)

    def note_connection(self, transfer: Transfer) -> None:
        """Release the requests that wait for this one, which has a connection."""
        transfer.group.working_generation = transfer.generation
        if transfer.group.opener is transfer:
            for waiter in transfer.group.waiters:
                waiter.addresses = ()  # With a proxy, another first address would need another tunnel.
            self._release_waiters(transfer.group)

    def leave_group(self, transfer: Transfer) -> None:
        """Take a request out of its group, and release the requests that wait for it."""
        group = transfer.group
        if group.opener is transfer:
            self._release_waiters(group)
        group.waiters.pop(transfer, None)
        transfer.is_waiting = False
        host = transfer.host
        host.group_sizes[group.number] -= 1
        host.active_requests -= 1
        host.body_bytes -= len(transfer.request.body)

    def _release_waiters(self, group: Group) -> None:
        group.opener = None
        for waiter in group.waiters:
            self._wait_ends.add(waiter, 0.0)

    def earliest(self) -> float:
        """Return when the next wait ends, or infinity if there is none."""
        return self._wait_ends.earliest()

    def pop_released(self, now: float) -> Iterator[Transfer]:
        """Yield the requests whose waits have ended. Each must leave its group, and join one again."""
        return (transfer for transfer in self._wait_ends.pop_due(now) if transfer.is_waiting)


def _find_avoided_groups(transfer: Transfer, *, may_wait: bool) -> set[int]:
    host = transfer.host
    # A request that has already lost time to a handshake does not risk another.
    if (transfer.was_moved or not may_wait) and (working := host.find_working_groups()):
        return set(range(GROUP_COUNT)) - working
    avoided = set() if may_wait else {group.number for group in host.groups.values() if group.opener}
    if monotonic() < host.full_until:
        avoided |= set(range(GROUP_COUNT)) - host.find_connected_groups()
    return avoided


def prepare_move(transfer: Transfer) -> bool:
    """Return whether a request that could not connect may use another group's connection, and prepare it.

    The host may limit each client's connections, or a NAT gateway may have no port left.
    """
    if transfer.group.opener is not transfer or transfer.was_moved or transfer.is_retry:
        return False
    now = monotonic()
    if now >= transfer.deadline or not transfer.host.find_connected_groups() - {transfer.group.number}:
        return False
    transfer.host.full_until = now + MAX_FULL_SECONDS
    transfer.was_moved = True
    transfer.addresses = ()
    return True


def end_spare_connections(finished: Transfer, *, busy_sockets: Container[int]) -> None:
    """End the idle connections that are retired, which libcurl would keep for a minute.

    A full host keeps only the idle connection that has just responded, so that other processes can connect.
    """
    host = finished.host
    is_full = monotonic() < host.full_until
    if is_full and finished.status and finished.generation == finished.group.generation:
        for number in host.find_connected_groups() - {finished.group.number}:
            if not host.group_sizes[number]:
                host.groups[number].generation += 1
    for fd, (group, generation) in host.sockets.items():
        if generation != group.generation and fd not in busy_sockets:
            shut_down(fd)
    if not (is_full and host.active_requests):
        host.full_until = 0.0  # The host may only have restarted, so its next burst is spread again.
