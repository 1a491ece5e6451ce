"""The gates of a lease, as pure rules over what the locked rows say."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime

from ..core import stored
from ..core.breaker import Admission, admits
from ..core.health import SLOW_MS, SLOW_WINDOW
from ..core.matching import FIFO
from ..core.policies import Policy
from ..core.rate import Rate
from ..core.retry import held_since
from ..models import EndpointState

# Whose an endpoint is: a tenant's or a partner's; the platform's has neither.
Owner = tuple[str | None, str | None]

# Half of the usual max_in_flight: a second process finds room, and sends while the first records.
BATCH = 50
BATCH_IN_ALL = 200
# So many batches may be on their way to a broker: their bodies are in memory, and each has a thread.
BATCHES = 8
CAUTIOUS_WINDOW = SLOW_WINDOW + 1
# An endpoint that answers within so many milliseconds is sent up to so many deliveries one after another for
# one claim: the request costs it less than claiming costs us.
QUICK_MS, SERIES = 50, 4
# Of the usual 256 senders one owner alone gets 192: nearly a whole lease, and 64 are left to the others.
TIMES_THE_FREE = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Gate:
    """One endpoint at the moment of a lease: its locked state row, and what else decides what may leave.

    `in_flight` counts the requests of its claims, a chain as one. `has_lapsed`: a worker died with one of
    them. `suspended` are its tenant and partner. `shared` are the rate limits that it has in common with
    others, by the keys of their buckets. `wants_receipts`: a success counts once its receiver has signed for
    it. `together` is how many events one request takes; `gathers` for how many seconds they are gathered to
    become one object, None where they do not. With `partner_changed` it gets nothing: a partner chose its
    URL, and its tenant is no longer that partner's.
    """

    state: EndpointState
    public_id: str
    tenant_id: str | None
    partner_id: str | None
    tenants_partner: str | None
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
    has_lapsed: bool
    wants_receipts: bool = False
    together: int = 1
    gathers: int | None = None
    rate: Rate | None = None
    shared: Mapping[str, Rate] = field(default_factory=dict)

    @property
    def endpoint_id(self) -> int:
        """Its key."""
        return self.state.endpoint_id

    @property
    def enabled(self) -> bool:
        """Whether it gets anything at all; what comes due at others ends."""
        return self.state.enabled and not self.deleted

    @property
    def is_shared(self) -> bool:
        """Whether several tenants' deliveries wait there beside each other, not all in one order."""
        return self.tenant_id is None and self.ordering != FIFO

    @property
    def held(self) -> bool:
        """Whether it is paused or suspended: the policy's time stands still."""
        return self.suspended or self.state.paused_at is not None

    def held_since(self, moment: float) -> float:
        """Return for how many seconds it was held since a moment; both in seconds."""
        return held_since(stored.spans(self.state.held_spans), moment) if self.state.held_spans else 0.0

    def admission(self, now: datetime) -> Admission:
        """Return what the breaker lets through."""
        probing = self.state.probe_until is not None and self.state.probe_until >= now
        return admits(self.policy.breaker, self.state.circuit, now, probing=probing)

    def opens_at(self, now: datetime) -> datetime:
        """Return when the pause its receiver asked for is over and its breaker lets something through."""
        moments = [self.state.hold_until]
        if self.admission(now) == "none":
            moments += [self.state.probe_at, self.state.probe_until]
        return max([now, *(moment for moment in moments if moment is not None)])

    def is_open(self, now: datetime) -> bool:
        """Whether something may leave now."""
        return self.enabled and not self.held and self.opens_at(now) <= now

    @property
    def owner(self) -> Owner:
        """Whose it is. A partner and its tenants are one: its keys make webhooks for all of them."""
        partner_id = self.partner_id or self.tenants_partner
        return (self.tenant_id, None) if partner_id is None else (None, partner_id)

    @property
    def places(self) -> int:
        """How many requests the endpoint may have in flight; in strict order there is one."""
        if self.ordering == FIFO:
            return 1
        places = min(self.state.window, self.max_in_flight)
        return min(places, BATCHES) if self.together > 1 else places

    @property
    def free(self) -> int:
        """How many more it may have."""
        return max(0, self.places - self.in_flight)

    @property
    def cautious(self) -> bool:
        """Whether the endpoint is unknown or slow, so that it may use only half of a process's senders.

        Its window says so; where a small cap leaves that little to say, the time of its answers does.
        """
        if self.max_in_flight < CAUTIOUS_WINDOW and (self.state.latency_ms is None or self.is_slow):
            return True
        return min(self.state.window, self.max_in_flight) < min(CAUTIOUS_WINDOW, self.max_in_flight)

    @property
    def series(self) -> int:
        """How many deliveries without an order a place may send: one by one, or to a broker together."""
        if self.together > 1:
            return 1 if self.state.latency_ms is None else self.together
        is_quick = self.state.latency_ms is not None and self.state.latency_ms <= QUICK_MS
        is_proven = self.state.window >= self.max_in_flight
        return SERIES if is_quick and is_proven and not self.is_shared else 1

    @property
    def is_slow(self) -> bool:
        """Whether its answers, smoothed, take over a second; unknown endpoints are not slow."""
        return self.state.latency_ms is not None and self.state.latency_ms > SLOW_MS


@dataclass(slots=True)
class Room:
    """Free senders of a process: in all, for cautious endpoints, for bulk work; and who holds the others.

    `kept` of them, and of those for cautious endpoints, are for whoever has none yet, one for each tenant.
    """

    senders: int
    cautious: int
    bulk: int = BATCH_IN_ALL
    kept: int = 0
    held: Counter[Owner] = field(default_factory=Counter)
    held_cautiously: Counter[Owner] = field(default_factory=Counter)
    served: Counter[Owner] = field(default_factory=Counter)

    def has_one_for(self, gate: Gate) -> bool:
        """Whether one more request may go there.

        However quick an owner's receivers have been, all of them may begin to hang at once, and so may those
        of several: so some senders stay free for others.
        """
        # A partner's tenants share what it may hold, and one that hangs is not to take it all.
        kept = self.kept if self.served[gate.tenant_id, gate.partner_id] else 0
        if gate.cautious and self.held_cautiously[gate.owner] >= TIMES_THE_FREE * (self.cautious - kept):
            return False
        return self.held[gate.owner] < TIMES_THE_FREE * (self.senders - kept)

    def lend(self, gate: Gate) -> None:
        """Count a sender that is at work for this endpoint, or will be."""
        self.senders -= 1
        self.held[gate.owner] += 1
        self.served[gate.tenant_id, gate.partner_id] += 1
        if gate.cautious:
            self.cautious -= 1
            self.held_cautiously[gate.owner] += 1

    def take_back(self, gate: Gate) -> None:
        """Count a sender that was lent as free again."""
        self.senders += 1
        tenant = gate.tenant_id, gate.partner_id
        counts = [(self.held, gate.owner), (self.served, tenant)]
        if gate.cautious:
            self.cautious += 1
            counts.append((self.held_cautiously, gate.owner))
        for count, key in counts:
            count[key] -= 1
            if not count[key]:
                del count[key]

    def copy(self) -> "Room":
        """Return one to count on with; a lease that is repeated begins with the same room."""
        return replace(
            self,
            held=self.held.copy(),
            held_cautiously=self.held_cautiously.copy(),
            served=self.served.copy(),
        )
