"""Choose the candidates to claim, fairly across priorities and endpoints, within capacity and rate limits."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import chain, cycle, islice
from typing import TypeVar

from ...models import Delivery
from ..admission import MAX_LEASE_SIZE, MAX_REQUESTS_PER_ENDPOINT, Capacity, EndpointSnapshot
from ..limits import Buckets
from ..work import MAX_GROUP_SECONDS, SendGroup
from .buffering import build_batch, is_buffering
from .candidates import MAX_FINISHED_PER_LEASE, Candidates
from .probes import build_ping

BULK = int(Delivery.Priority.BULK)
ISOLATE_AFTER_LAPSES = 2
# If workers died repeatedly while sending a batch, the next batch is smaller by this factor.
SUSPECT_BATCH_DIVISOR = 8
# The delay between an endpoint's bulk leases while the worker also has live traffic.
BULK_DELAY_SECONDS = 0.05
# How many deliveries to read when only probes are allowed, so that expired deliveries are still finished.
PROBE_READ_LIMIT = 100


@dataclass(slots=True)
class Choice:
    """The chosen send groups, and the delay in seconds for each rate-limited or throttled endpoint."""

    groups: list[SendGroup] = field(default_factory=list)
    waits: dict[int, float] = field(default_factory=dict)


def get_read_limits(
    endpoints: Sequence[EndpointSnapshot], now: datetime, capacity: Capacity
) -> dict[int, int]:
    """Return how many deliveries of each priority to read for each endpoint, to send or to finish them."""
    disabled_count = sum(not endpoint.enabled for endpoint in endpoints)
    size = min(get_endpoint_read_limit(len(endpoints)), max(1, capacity.slots))
    limit = max(4, MAX_LEASE_SIZE // max(1, len(endpoints)))
    sizes = {}
    for endpoint in endpoints:
        if not endpoint.enabled:
            sizes[endpoint.endpoint_id] = max(1, MAX_FINISHED_PER_LEASE // disabled_count)
        elif endpoint.is_open(now) and endpoint.admission(now) == "probe":
            sizes[endpoint.endpoint_id] = (
                endpoint.max_batch_size if endpoint.atomic_batches else PROBE_READ_LIMIT
            )
        elif endpoint.is_open(now) and endpoint.free_slots and endpoint.atomic_batches:
            if capacity.has_slot_for(endpoint) and not is_buffering(endpoint, now):
                sizes[endpoint.endpoint_id] = endpoint.max_batch_size
        elif endpoint.is_open(now) and endpoint.free_slots:
            sizes[endpoint.endpoint_id] = min(
                min(endpoint.free_slots, size) * endpoint.deliveries_per_slot, limit
            )
    return sizes


def choose_groups(
    candidates: Candidates,
    endpoints: Sequence[EndpointSnapshot],
    buckets: Buckets,
    *,
    capacity: Capacity,
    now: datetime,
    offset: float,
) -> Choice:
    """Choose the send groups to claim.

    `offset` is a random number in [0, 1) that sets where round-robin starts.
    """
    by_id = {endpoint.endpoint_id: endpoint for endpoint in endpoints}
    probing = {
        endpoint.endpoint_id
        for endpoint in endpoints
        if endpoint.is_open(now) and endpoint.admission(now) == "probe"
    }
    choice, queues = Choice(), list[list[SendGroup]]()
    for key, by_priority in candidates.by_endpoint.items():
        endpoint = by_id[key]
        if endpoint.atomic_batches:
            batch, wait = build_batch(endpoint, by_priority, now)
            if wait > 0 and key not in probing:
                choice.waits[key] = wait
            else:
                queues.append([batch])
        elif key in probing:
            queues.append(_choose_probes(endpoint, by_priority, offset))
        else:
            queues.append(_fill_slots(choice, endpoint, by_priority, capacity=capacity, offset=offset))
    queues += [
        [build_ping(by_id[key])] for key in probing - candidates.by_endpoint.keys() - candidates.waiting
    ]
    if buckets:
        # Rotate the queues, so that a shared bucket's last tokens do not always go to the same endpoints.
        first = int(offset * len(queues))
        queues = queues[first:] + queues[:first]
    wanted = list(_shorten_groups(pick_round_robin(queues, sum(map(len, queues))), by_id, probing))
    _apply_limits(choice, wanted, by_id, buckets, capacity=capacity, offset=offset)
    if suspects := _find_suspects(
        [group for group in choice.groups if by_id[group[0].endpoint_id].max_batch_size == 1]
    ):
        for group in choice.groups:
            if group is not suspects[0]:
                buckets.refund(group[0].endpoint_id, by_id[group[0].endpoint_id].count_requests(len(group)))
        choice.groups = suspects[:1]
    return choice


def _fill_slots(
    choice: Choice,
    endpoint: EndpointSnapshot,
    by_priority: list[list[SendGroup]],
    *,
    capacity: Capacity,
    offset: float,
) -> list[SendGroup]:
    """Fill the endpoint's free slots, giving each priority its share."""
    if len(by_priority[BULK]) > capacity.bulk:
        del by_priority[BULK][capacity.bulk :]
        choice.waits[endpoint.endpoint_id] = BULK_DELAY_SECONDS
    live, retries, bulk, ordered = by_priority
    if endpoint.max_batch_size > 1:
        group = _build_broker_batch(
            endpoint,
            pick_by_priority(endpoint.max_batch_size, [live, retries, bulk], offset),
            ordered,
            offset,
        )
        return [group] if group else []
    live = _merge_groups(live, min(endpoint.free_slots, MAX_REQUESTS_PER_ENDPOINT))
    return pick_by_priority(
        endpoint.free_slots, [_interleave_live(live, ordered, offset), retries, bulk], offset
    )


def _build_broker_batch(
    endpoint: EndpointSnapshot, unordered: Sequence[SendGroup], ordered: Sequence[SendGroup], offset: float
) -> SendGroup:
    """Combine the candidates into one batch for a broker. Each ordering group is still sent in sequence."""
    lanes = [[(delivery,) for delivery in group[: _get_sequence_limit(endpoint)]] for group in ordered]
    both = _interleave_live(unordered, pick_round_robin(lanes, sum(map(len, lanes))), offset)
    return tuple(chain.from_iterable(both[: endpoint.max_batch_size]))


def _merge_groups(groups: Sequence[SendGroup], slots: int) -> list[SendGroup]:
    """Merge the send groups into at most `slots` groups, each of which is sent in sequence."""
    if len(groups) <= slots:
        return list(groups)
    return [tuple(chain.from_iterable(groups[index::slots])) for index in range(slots)]


def _interleave_live(
    unordered: Sequence[SendGroup], ordered: Sequence[SendGroup], offset: float
) -> list[SendGroup]:
    """Alternate ordered and unordered groups, starting with either, so that neither starves the other."""
    # This is independent of the priority that goes first.
    unordered_first = offset * len(PRIORITY_PATTERN) % 1 < 0.5
    return pick_round_robin(
        [unordered, ordered] if unordered_first else [ordered, unordered], len(unordered) + len(ordered)
    )


def _choose_probes(
    endpoint: EndpointSnapshot, by_priority: Sequence[Sequence[SendGroup]], offset: float
) -> list[SendGroup]:
    """Choose the candidates that probe the circuit breaker, normally those that have been due longest.

    A multi-tenant endpoint rotates among tenants, because the receiver may always reject one tenant's events.
    """
    if endpoint.is_shared:
        first = int(offset * len(by_priority))
        return pick_round_robin([*by_priority[first:], *by_priority[:first]], _get_probe_limit(endpoint))
    groups = sorted(chain.from_iterable(by_priority), key=lambda group: (group[0].due or 0.0, group[0].id))
    return groups[: _get_probe_limit(endpoint)]


def _get_probe_limit(endpoint: EndpointSnapshot) -> int:
    limit = endpoint.policy.breaker.probes if endpoint.policy.breaker else 1
    # Allow a probe even if the adaptive concurrency limit is reached, but never exceed `max_in_flight`.
    return min(max(1, endpoint.free_slots), endpoint.max_in_flight - endpoint.in_flight, limit)


def _shorten_groups(
    groups: Sequence[SendGroup], endpoints: Mapping[int, EndpointSnapshot], probing: Collection[int]
) -> Iterator[SendGroup]:
    """Shorten the send groups so that all of them fit into the lease.

    A probe is a single request, and a delivery suspected of crashing workers is isolated. An atomic batch is
    never split, because its parts would be stored as different batches.
    """
    size = _get_fair_size(
        [endpoints[group[0].endpoint_id].count_requests(len(group)) for group in groups], MAX_LEASE_SIZE
    )
    for group in groups:
        endpoint = endpoints[group[0].endpoint_id]
        if endpoint.endpoint_id in probing:
            probe = group if endpoint.atomic_batches else group[:1]
            for delivery in probe:
                delivery.trigger = "probe"
            yield probe
        elif len(group) > 1 and not endpoint.atomic_batches:
            limit = min(size, _get_sequence_limit(endpoint)) if endpoint.max_batch_size == 1 else size
            suspect = next(
                (index for index, delivery in enumerate(group) if delivery.lapses >= ISOLATE_AFTER_LAPSES),
                limit,
            )
            if endpoint.max_batch_size > 1 and group[0].lapses == ISOLATE_AFTER_LAPSES:
                # Isolating each event of a large batch would take too many leases.
                suspect = endpoint.max_batch_size // SUSPECT_BATCH_DIVISOR
            yield group[: max(1, min(limit, suspect))]
        else:
            yield group


def _get_fair_size(sizes: Sequence[int], total: int) -> int:
    """Return the size limit that divides `total` fairly. Large groups get what small groups do not need."""
    remaining = len(sizes)
    for size in sorted(sizes):
        if size * remaining >= total:
            return max(1, total // remaining)
        total, remaining = total - size, remaining - 1
    return max(sizes, default=1)


def _get_sequence_limit(endpoint: EndpointSnapshot) -> int:
    """Estimate how many sequential requests the endpoint can handle within a send group's time limit."""
    return 1 + int(1000 * MAX_GROUP_SECONDS / (endpoint.state.latency_ms or 1))


def _apply_limits(
    choice: Choice,
    wanted: Sequence[SendGroup],
    endpoints: Mapping[int, EndpointSnapshot],
    buckets: Buckets,
    *,
    capacity: Capacity,
    offset: float,
) -> None:
    """Add the groups that fit the process's capacity, its limits per owner and for slow endpoints, and the
    rate limits.
    """
    remaining, bulk, capacity = MAX_LEASE_SIZE, capacity.bulk, capacity.copy()
    rate_limited: set[int] = set()
    for group in wanted:
        key = group[0].endpoint_id
        if remaining <= 0 or key in rate_limited or not capacity.has_slot_for(endpoints[key]):
            continue
        is_bulk = group[0].priority == BULK and group[0].trigger != "probe"
        if is_bulk and bulk <= 0:
            choice.waits.setdefault(key, BULK_DELAY_SECONDS)
            continue
        requested = group if endpoints[key].atomic_batches else group[:remaining]
        weight = endpoints[key].count_requests(len(requested))
        tokens = buckets.take(key, weight) if buckets else weight
        granted = requested if tokens == weight else requested[:tokens]
        if tokens < weight:
            # The endpoint waits until its buckets have tokens again.
            rate_limited.add(key)
            choice.waits[key] = buckets.wait(key, offset)
        if granted:
            choice.groups.append(granted)
            remaining -= tokens
            capacity.acquire(endpoints[key])
            bulk -= is_bulk


def _find_suspects(groups: Sequence[SendGroup]) -> list[SendGroup]:
    """Return the groups that need a lease of their own, because their workers died more than once."""
    candidates = [group for group in groups if group[0].lapses >= ISOLATE_AFTER_LAPSES]
    return candidates if len(groups) > 1 else []


T = TypeVar("T")
# Live deliveries get 70% of the slots, retries 20% and bulk deliveries 10%. Unused slots go to the other
# priorities. The pattern is interleaved, so that the shares still hold if a rate limit truncates it.
PRIORITY_PATTERN = (0, 0, 1, 0, 0, 2, 0, 1, 0, 0)


def get_endpoint_read_limit(endpoint_count: int) -> int:
    """Return how many deliveries to read per endpoint when a lease covers `endpoint_count` endpoints."""
    return min(MAX_REQUESTS_PER_ENDPOINT, max(4, MAX_LEASE_SIZE // max(1, endpoint_count)))


def pick_by_priority(size: int, by_priority: Sequence[Sequence[T]], offset: float) -> list[T]:
    """Pick at most `size` candidates from the live, retry and bulk lists, giving each its share.

    `offset` in [0, 1) sets the start in the priority pattern. A random value makes the shares hold over time
    even for an endpoint with one slot. They also hold for any prefix of the result.
    """
    if sum(map(bool, by_priority)) <= 1:
        return [item for items in by_priority for item in items[:size]]
    queues = [iter(items) for items in by_priority]
    first = int(offset * len(PRIORITY_PATTERN))
    priorities = cycle((*PRIORITY_PATTERN[first:], *PRIORITY_PATTERN[:first]))
    drawn = chain.from_iterable(islice(queues[priority], 1) for priority in priorities)
    return list(islice(drawn, min(size, sum(map(len, by_priority)))))


def pick_round_robin(queues: Sequence[Sequence[T]], size: int) -> list[T]:
    """Pick at most `size` items round-robin from the queues, so that no queue starves another."""
    picked: list[T] = []
    depth = 0
    longest = max(map(len, queues), default=0)
    while len(picked) < size and depth < longest:
        picked.extend(queue[depth] for queue in queues if depth < len(queue))
        depth += 1
    return picked[:size]
