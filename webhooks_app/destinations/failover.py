"""Choose a node of a broker cluster, and fail over to the other nodes.

The candidates are the hosts in the URL, which are called seeds, and the nodes that the cluster advertises. An
advertised node is untrusted input, so the SSRF rules are applied each time a connection to that node is
opened.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import lru_cache
from ipaddress import ip_address
from time import monotonic
from typing import Final, NamedTuple

from ..core.addresses.ssrf import MAX_HOST_LENGTH, Refused, Target
from ..core.errors.brokers import NODE_ADDRESS, NODE_PORT
from ..net import guard
from ..net.responses import Failure, classify_network_error, raise_local_fault
from ..net.sockets import WAIT, Budget, GuardedSocket
from ..net.streams import connect
from .broker import Broker, Place

MAX_DISCOVERED_NODES: Final = 32
# These errors cause no failover, because every node of a cluster would report them.
_CONFIGURATION_ERRORS: Final = frozenset({"unauthorized", "target_missing"})


class Node(NamedTuple):
    """A server of a cluster. The host of an advertised node can be an IP address."""

    host: str
    port: int


class Cluster:
    """What this process knows about the nodes of one endpoint or subscription.

    Threads share an instance without a lock. If two threads update it at once, one update can be lost, which
    only changes the order in which nodes are tried.
    """

    def __init__(self, target: Target) -> None:
        self._seeds = tuple(Node(seed.host, seed.port) for seed in target.seeds)
        # When each node last failed, as a `time.monotonic()` value, or 0 if it has not failed.
        self._failed_at = dict.fromkeys(self._seeds, 0.0)

    def __contains__(self, node: Node) -> bool:
        return node in self._failed_at

    def is_seed(self, node: Node) -> bool:
        """Return whether the URL lists a node."""
        return node in self._seeds

    def add_nodes(self, nodes: Iterable[Node]) -> None:
        """Remember advertised nodes. After MAX_DISCOVERED_NODES, a new node can only replace a failed one."""
        for node in nodes:
            if node in self or len(node.host) > MAX_HOST_LENGTH:
                continue
            failure_times = self._failed_at.copy()
            if len(failure_times) >= len(self._seeds) + MAX_DISCOVERED_NODES:
                failed = [
                    each for each, failed_at in failure_times.items() if failed_at and each not in self._seeds
                ]
                if not failed:
                    return
                del failure_times[failed[0]]
            self._failed_at = {**failure_times, node: 0.0}

    def mark_failed(self, node: Node) -> None:
        """Make a node the last one to be tried."""
        if node in self:
            self._failed_at[node] = monotonic()

    def run[T](self, broker: Broker, budget: Budget, operation: Callable[[Node], T]) -> T:
        """Call `operation` with one node after another until it succeeds, and return its result.

        If all nodes fail, this method raises the most useful of their errors. The first choice is an
        `unavailable` or `throttled` error from a node that responded, because such an error describes the
        state of the cluster. The second choice is the error of a host in the URL, because the user can
        correct the URL.
        """
        failure_times = self._failed_at.copy()
        errors: dict[Node, tuple[Exception, str]] = {}
        responsive_nodes: list[Node] = []
        for node in sorted(failure_times, key=failure_times.__getitem__):
            # `budget.phase` is the step that is in progress, such as DNS or TLS, and determines the error
            # code of a failure. Reset it, because it still holds the step at which the previous node failed.
            budget.phase = WAIT
            try:
                return operation(node)
            except Exception as error:
                failure = classify_node_failure(broker, error, budget)
                if failure is None:
                    raise
                if failure.error in ("unavailable", "throttled"):
                    responsive_nodes.append(node)
                self.mark_failed(node)
                errors[node] = error, budget.phase
            if monotonic() >= budget.deadline or budget.bytes_left < 0:
                break
        error_to_raise, budget.phase = next(
            errors[each] for each in (*responsive_nodes, *self._seeds, *errors) if each in errors
        )
        raise error_to_raise

    @contextmanager
    def limit_login(self, budget: Budget) -> Iterator[None]:
        """Limit the time to connect and log in, so that an unresponsive node leaves time for the others."""
        seconds = budget.seconds_left()
        if len(self._failed_at) > 1:
            seconds = min(budget.connect_timeout, seconds / 2)
        with limit_time(budget, seconds):
            yield


def get_cluster(place: Place) -> Cluster:
    """Return the cluster of an endpoint or subscription. Tenants never share an instance."""
    return _get_cluster(place.name, place.target)


@lru_cache(maxsize=4_096)
def _get_cluster(name: str, target: Target) -> Cluster:
    return Cluster(target)


def get_pool_key(place: Place, node: Node) -> Place:
    """Return the key under which `Connections` pools the connections to one node."""
    return replace(place, name=f"{place.name}@{node.host}:{node.port}")


@contextmanager
def limit_time(budget: Budget, seconds: float) -> Iterator[None]:
    """Shorten the budget's deadline while the block runs."""
    deadline = budget.deadline
    budget.deadline = min(deadline, monotonic() + seconds)
    try:
        yield
    finally:
        budget.deadline = deadline


def classify_node_failure(broker: Broker, error: Exception, budget: Budget) -> Failure | None:
    """Classify an error that can be specific to one node. Return None if no other node would do better."""
    try:
        raise_local_fault(error, budget)
        failure = broker.failure(error) or classify_network_error(error, budget)
    except Exception:  # The error is local, or comes from neither the client library nor the network.
        return None
    return None if failure.error in _CONFIGURATION_ERRORS else failure


def classify_blocked_node(error: Refused) -> Failure:
    """Classify an advertised node that the URL rules block. The URL itself does not need to be corrected."""
    return Failure("ssrf_blocked", NODE_PORT if error.rule == "R4" else NODE_ADDRESS)


def connect_node(place: Place, node: Node, budget: Budget, *, is_encrypted: bool) -> GuardedSocket:
    """Validate a node and connect to it. Raises the same exceptions as `connect()`."""
    target, addresses = validate_node(place, node, budget)
    return connect(
        target, budget, is_encrypted=is_encrypted, certificates=place.certificates, addresses=addresses
    )


def validate_node(place: Place, node: Node, budget: Budget) -> tuple[Target, list[str]]:
    """Apply the SSRF rules to a node, and return the `target` and `addresses` arguments for `connect()`.

    The node's certificate must match the target's host name. If the node is given as an IP address, the list
    contains that validated address. If the node has a host name, the list is empty.

    If a host in the URL resolves to the node's IP address, the node is treated as that host. The ALLOW_HOSTS
    setting, which lets a host name resolve to private addresses, does not apply to any other IP address,
    because an allowed host could otherwise redirect the worker to the whole private network.

    Raises:
        Refused: The node's name, address or port is not allowed.
    """
    if node.port not in place.net.rules.ports:
        raise Refused("R4", "the port of a cluster node is not allowed", setting="EXTRA_PORTS")
    try:
        address = str(ip_address(node.host))
    except ValueError:
        return guard.validate_url(f"{place.target.scheme}://{node.host}:{node.port}", place.net).seeds[0], []
    for seed in place.target.seeds:
        with suppress(Refused, guard.ResolutionError):
            if address in guard.resolve_and_validate(seed.host, place.net, timeout=budget.seconds_left()):
                return replace(seed, port=node.port), [address]
    addresses = guard.validate_lookup(address, guard.LookupResult((address,)), place.net)
    return replace(place.target.seeds[0], port=node.port), addresses
