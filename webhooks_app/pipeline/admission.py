"""Admission rules: how many requests an endpoint and a worker process can start. No database access."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime

from ..core import stored_json
from ..core.breaker import CLOSED, Admission, check_admission
from ..core.health import SLOW_CONCURRENCY, SLOW_MS
from ..core.matching import FIFO
from ..core.policies import Policy
from ..core.rate import Rate
from ..core.retry import count_held_seconds
from ..models import EndpointState

# The (tenant ID, partner ID) that owns an endpoint. Both are None for a platform endpoint.
EndpointOwner = tuple[str | None, str | None]

# Half of the default max_in_flight, so that a second process can send while the first records results.
MAX_REQUESTS_PER_ENDPOINT = 50
MAX_LEASE_SIZE = 200
# The maximum per broker endpoint. Each batch in flight uses a thread and keeps its bodies in memory.
MAX_BATCHES_IN_FLIGHT = 8
MIN_FAST_CONCURRENCY = SLOW_CONCURRENCY + 1
# A request to a fast endpoint costs less than a claim, so each request slot sends several deliveries in
# sequence per claim.
FAST_RESPONSE_MS, FAST_DELIVERIES_PER_SLOT = 50, 4
# An owner can use this many slots for each slot that remains free. Of the default 256 slots, one owner gets
# 192, which is almost a full lease, and 64 remain for other owners.
SLOTS_PER_FREE_SLOT = 4


@dataclass(slots=True, kw_only=True)
class EndpointSnapshot:
    """An endpoint's locked state row and configuration at the time of a lease.

    Attributes:
        partner_changed: a partner chose the URL and the tenant has since left that partner, so nothing may be
            sent.
        suspended: the endpoint's tenant or partner is suspended.
        in_flight: the number of claimed requests. A send group counts as one.
        has_expired_claim: a claim expired, usually because its worker died.
        wants_receipts: a delivery succeeds only when the receiver sends a signed receipt.
        max_batch_size: the maximum number of events per request. Always 1 for HTTP endpoints.
        buffer_seconds: how long to buffer events for a batch, or None if the destination does not buffer.
        atomic_batches: the destination stores a batch as a whole. Such a batch counts as one request, is
            never split, and is retried with the same members.
        shared: the rate limits shared with other endpoints, by bucket key.
    """

    state: EndpointState
    public_id: str
    tenant_id: str | None
    partner_id: str | None
    tenant_partner_id: str | None
    chosen_by_partner: str | None
    deleted: bool
    partner_changed: bool
    suspended: bool
    ordering: str
    max_in_flight: int
    revision: int
    policy: Policy
    retention_days: int
    in_flight: int
    has_expired_claim: bool
    wants_receipts: bool = False
    max_batch_size: int = 1
    buffer_seconds: int | None = None
    atomic_batches: bool = False
    rate: Rate | None = None
    shared: Mapping[str, Rate] = field(default_factory=dict)

    @property
    def endpoint_id(self) -> int:
        """The endpoint's primary key."""
        return self.state.endpoint_id

    @property
    def enabled(self) -> bool:
        """Whether the endpoint receives deliveries. If not, its deliveries fail when they become due."""
        return self.state.enabled and not self.deleted

    @property
    def is_shared(self) -> bool:
        """Whether the endpoint receives the events of several tenants without a single FIFO order."""
        return self.tenant_id is None and self.ordering != FIFO

    @property
    def held(self) -> bool:
        """Whether the endpoint is paused or suspended, which stops the clock of its retry window."""
        return self.suspended or self.state.paused_at is not None

    def count_requests(self, deliveries: int) -> int:
        """Return how many requests a send group of this size counts as for limits."""
        return 1 if self.atomic_batches else deliveries

    def held_since(self, timestamp: float) -> float:
        """Return the seconds that the endpoint was paused or suspended since a Unix timestamp."""
        return (
            count_held_seconds(stored_json.read_spans(self.state.held_spans), timestamp)
            if self.state.held_spans
            else 0.0
        )

    def admission(self, now: datetime) -> Admission:
        """Return which requests the circuit breaker allows."""
        if self.state.breaker == CLOSED:
            return "all"
        probing = self.state.probe_until is not None and self.state.probe_until >= now
        return check_admission(self.policy.breaker, self.state.circuit, now, probing=probing)

    def opens_at(self, now: datetime) -> datetime:
        """Return when both the receiver's hold and the circuit breaker next allow a request."""
        timestamps = [self.state.hold_until]
        if self.admission(now) == "none":
            timestamps += [self.state.probe_at, self.state.probe_until]
        return max([now, *(timestamp for timestamp in timestamps if timestamp is not None)])

    def is_open(self, now: datetime) -> bool:
        """Return whether a request may be sent now."""
        return self.enabled and not self.held and self.opens_at(now) <= now

    @property
    def owner(self) -> EndpointOwner:
        """The owner for capacity limits.

        A partner's tenants count as the partner, which can create endpoints for all of them.
        """
        partner_id = self.partner_id or self.tenant_partner_id
        return (self.tenant_id, None) if partner_id is None else (None, partner_id)

    @property
    def concurrency_limit(self) -> int:
        """The maximum number of requests in flight. It is 1 for FIFO endpoints."""
        if self.ordering == FIFO:
            return 1
        concurrency_limit = min(self.state.window, self.max_in_flight)
        return min(concurrency_limit, MAX_BATCHES_IN_FLIGHT) if self.max_batch_size > 1 else concurrency_limit

    @property
    def free_slots(self) -> int:
        """The number of additional requests that may start."""
        return max(0, self.concurrency_limit - self.in_flight)

    @property
    def is_new_or_slow(self) -> bool:
        """Whether the endpoint is new or slow. Such endpoints share half of a process's request slots.

        The adaptive concurrency limit decides. If `max_in_flight` is too small for that, the latency decides.
        """
        if self.max_in_flight < MIN_FAST_CONCURRENCY and (self.state.latency_ms is None or self.is_slow):
            return True
        return min(self.state.window, self.max_in_flight) < min(MIN_FAST_CONCURRENCY, self.max_in_flight)

    @property
    def deliveries_per_slot(self) -> int:
        """The number of unordered deliveries that one slot sends, in sequence or as a batch to a broker."""
        if self.max_batch_size > 1:
            return 1 if self.state.latency_ms is None else self.max_batch_size
        is_quick = self.state.latency_ms is not None and self.state.latency_ms <= FAST_RESPONSE_MS
        is_proven = self.state.window >= self.max_in_flight
        return FAST_DELIVERIES_PER_SLOT if is_quick and is_proven and not self.is_shared else 1

    @property
    def is_slow(self) -> bool:
        """Whether the average response time exceeds one second. An endpoint without responses is not slow."""
        return self.state.latency_ms is not None and self.state.latency_ms > SLOW_MS


@dataclass(slots=True)
class Capacity:
    """The free request slots of a process, and the owners that use the other slots.

    Attributes:
        slots: all free slots.
        slow_slots: the free slots that new and slow endpoints may use.
        bulk: the free slots that bulk deliveries may use.
        reserved: how many of `slots` and `slow_slots` are kept for tenants that use none, one per tenant.
    """

    slots: int
    slow_slots: int
    bulk: int = MAX_LEASE_SIZE
    reserved: int = 0
    used_by_owner: Counter[EndpointOwner] = field(default_factory=Counter)
    slow_used_by_owner: Counter[EndpointOwner] = field(default_factory=Counter)
    used_by_tenant: Counter[EndpointOwner] = field(default_factory=Counter)

    def has_slot_for(self, endpoint: EndpointSnapshot) -> bool:
        """Return whether one more request to the endpoint may start.

        Some slots always stay free, because all receivers of one or more owners can start to hang at the same
        time, however fast they were before.
        """
        # A partner's tenants share its limit, so one tenant with hanging receivers must not use all of it.
        reserved = self.reserved if self.used_by_tenant[endpoint.tenant_id, endpoint.partner_id] else 0
        if endpoint.is_new_or_slow and self.slow_used_by_owner[endpoint.owner] >= SLOTS_PER_FREE_SLOT * (
            self.slow_slots - reserved
        ):
            return False
        return self.used_by_owner[endpoint.owner] < SLOTS_PER_FREE_SLOT * (self.slots - reserved)

    def acquire(self, endpoint: EndpointSnapshot) -> None:
        """Mark one slot as used by the endpoint."""
        self.slots -= 1
        self.used_by_owner[endpoint.owner] += 1
        self.used_by_tenant[endpoint.tenant_id, endpoint.partner_id] += 1
        if endpoint.is_new_or_slow:
            self.slow_slots -= 1
            self.slow_used_by_owner[endpoint.owner] += 1

    def release(self, endpoint: EndpointSnapshot) -> None:
        """Free a slot that was acquired for the endpoint."""
        self.slots += 1
        tenant = endpoint.tenant_id, endpoint.partner_id
        counts = [(self.used_by_owner, endpoint.owner), (self.used_by_tenant, tenant)]
        if endpoint.is_new_or_slow:
            self.slow_slots += 1
            counts.append((self.slow_used_by_owner, endpoint.owner))
        for count, key in counts:
            count[key] -= 1
            if not count[key]:
                del count[key]

    def copy(self) -> "Capacity":
        """Return an independent copy, so that a retried lease transaction starts with the same capacity."""
        return replace(
            self,
            used_by_owner=self.used_by_owner.copy(),
            slow_used_by_owner=self.slow_used_by_owner.copy(),
            used_by_tenant=self.used_by_tenant.copy(),
        )
