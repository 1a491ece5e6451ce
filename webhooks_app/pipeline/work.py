"""Values that travel between the steps of the path."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import chain
from math import inf
from typing import Any, Final, TypeAlias
from uuid import UUID

from ..core.decide import Trigger
from ..core.formats import ENVELOPE, Content, Event, Shape
from ..core.ids import attempt_id, delivery_id
from ..core.matching import OWN
from ..core.payload import Rules
from ..core.states import PENDING
from ..destinations.base import Sent
from ..destinations.payload import content_of, is_sent_as_stored
from ..models import Delivery
from .admission import Gate

LIVE = (Delivery.Priority.LIVE, Delivery.Priority.ORDERED)


@dataclass(slots=True)
class ClaimedDelivery:
    """A claimed delivery; not frozen because thousands are made every second. Times are seconds since 1970.

    `started` is when its schedule began, `held` for how long its endpoint has been paused or suspended since,
    `due` the moment it was waiting for. `generation` is its endpoint's at the claim; results of an older one
    are ignored. `dead_letter` says where and why its event was given up before, `batch` with which others it
    became an object. A ping, which probes an endpoint that has nothing due, is no delivery: its keys are
    negative.
    """

    id: int
    endpoint_id: int
    event_id: int
    attempts: int
    step: int
    deferrals: int
    lapses: int
    occurred: float
    created: float
    started: float
    expires: float | None
    generation: int
    priority: int = 0
    lane: str | None = None
    held: float = 0.0
    due: float | None = None
    trigger: Trigger = "schedule"
    state: str = PENDING
    dead_letter: str | None = None
    batch: UUID | str | None = None

    @property
    def is_ping(self) -> bool:
        """Whether no delivery stands behind it."""
        return self.id < 0

    @property
    def number(self) -> int:
        """The number of the attempt this claim is for."""
        return self.attempts + 1


@dataclass(frozen=True, slots=True)
class Ended:
    """A delivery that ended without having arrived."""

    delivery_id: int
    endpoint_id: int
    event_id: int
    state: str
    error: str
    attempts: int
    occurred: float
    created: float

    @classmethod
    def of(cls, delivery: ClaimedDelivery, state: str, error: str, attempts: int | None = None) -> "Ended":
        """Return the end of a claimed delivery, or of one that was about to be claimed."""
        made = delivery.attempts if attempts is None else attempts
        keys = delivery.id, delivery.endpoint_id, delivery.event_id
        return cls(*keys, state, error, made, delivery.occurred, delivery.created)

    @property
    def public_id(self) -> str:
        """The `dlv_` id."""
        return delivery_id(self.delivery_id, datetime.fromtimestamp(self.created, UTC))


@dataclass(frozen=True, slots=True)
class HealthChange:
    """A change of an endpoint's health that people are told of; `kind` is the audit's action.

    `cause` names what brought it about, and `at` is when that was: the id of its event follows from them.
    """

    kind: str
    endpoint_id: int
    reason: str
    data: Mapping[str, Any] = field(default_factory=dict)
    cause: str = ""
    at: datetime | None = None


# What one sender works through: a lane, a series to an endpoint that is quick, or a batch for a broker.
Unit: TypeAlias = tuple[ClaimedDelivery, ...]
# Seconds for which a unit goes on. What is left is claimed anew: so it follows a change of its endpoint.
LONGEST_UNIT: Final = 1.0
# Bytes of the bodies that go to a broker or into an object together, and so are in memory together.
BATCH_BYTES: Final = 16_777_216


@dataclass(slots=True, kw_only=True)
class Lease:
    """Deliveries claimed together. `claimed_at` is database time, `mark` the monotonic clock at that moment.

    `lost` killed their workers, `ended` needed no request. `more`: somewhere there is more due already.
    `changes` are those that the lease itself made. `reported` are the probes that are recorded. `limits` are
    the keys of the shared buckets that gave tokens for it.
    """

    token: UUID
    claimed_at: datetime
    until: datetime
    mark: float
    units: tuple[Unit, ...] = ()
    lost: tuple[ClaimedDelivery, ...] = ()
    ended: tuple[Ended, ...] = ()
    gates: Mapping[int, Gate] = field(default_factory=dict)
    more: bool = False
    changes: tuple[HealthChange, ...] = ()
    reported: set[int] = field(default_factory=set)
    limits: frozenset[str] = frozenset()

    @property
    def deliveries(self) -> tuple[ClaimedDelivery, ...]:
        """Every delivery of the units."""
        return tuple(chain.from_iterable(self.units))

    @property
    def is_live(self) -> bool:
        """Whether new events are among them, or those of lanes, which may be new; a ping is none."""
        return any(unit[0].priority in LIVE and not unit[0].is_ping for unit in self.units)

    @property
    def followed(self) -> set[int]:
        """The keys of deliveries behind which another goes: their end frees no place."""
        return {delivery.id for unit in self.units for delivery in unit[:-1]}

    def now(self, monotonic: float) -> datetime:
        """Return database time at a later moment of the monotonic clock (seconds)."""
        return self.claimed_at + timedelta(seconds=monotonic - self.mark)

    def seconds_left(self, monotonic: float) -> float:
        """Return how long the claim still holds, in seconds."""
        return (self.until - self.claimed_at).total_seconds() - (monotonic - self.mark)

    def seconds(self, monotonic: float) -> float:
        """Return the same in seconds since 1970, which costs less."""
        return self.claimed_at.timestamp() + monotonic - self.mark

    def attempt_id(self, delivery: ClaimedDelivery) -> int:
        """Return the id of the attempt that this lease makes for a delivery, as a number."""
        return attempt_id(self.token, delivery.id)


@dataclass(slots=True)
class Payload:
    """What a delivery sends: the event's public id, type and exact bytes (None: erased or gone).

    `retention_days` are those of the event's tenant; None where they are of no account. `partner_id` is whose
    that tenant was. `is_put_off`: the body is too large to be kept until its turn in the lane comes.
    `traceparent` names the span that emitted it, or its original. `replay` is set for a copy
    (`core.formats`).
    """

    event_id: str
    type: str
    body: bytes | None
    retention_days: int | None = None
    partner_id: str | None = None
    is_put_off: bool = False
    traceparent: str | None = None
    subject: str | None = None
    environment: str = ""
    replay: str | None = None
    _contents: dict[Shape, Content] = field(default_factory=dict, repr=False, compare=False)
    _filtered: dict[Rules, Event] = field(default_factory=dict, repr=False, compare=False)

    def content(self, shape: Shape) -> Content:
        """Return the event in a form, made once for all endpoints of a claim that want it.

        Raises ValueError when the body is gone, or no envelope of ours.
        """
        if self.body is None:
            raise ValueError("the body is gone")
        if shape is ENVELOPE and is_sent_as_stored(self.type):
            return Content(self.body)
        if shape not in self._contents:
            event = Event(self.body, self.subject, self.environment, self.traceparent, self.replay)
            self._contents[shape] = content_of(self.type, event, shape, self._filtered)
        return self._contents[shape]


@dataclass(slots=True)
class Done:
    """What became of a claimed delivery. `sent` is None when it was released without a request.

    `url` is where it was sent, as its attempt shows it: the endpoint may change while the request is open.
    """

    delivery: ClaimedDelivery
    payload: Payload | None
    sent: Sent | None
    finished_at: datetime
    url: str = ""

    @property
    def is_own(self) -> bool:
        """Whether it is about an event of the sender's own."""
        return self.payload is not None and self.payload.type.startswith(OWN)


def leaves_until(delivery: ClaimedDelivery, gate: Gate, payload: Payload | None) -> float:
    """Return until when a claimed delivery may leave, in seconds since 1970; infinity for a ping."""
    if delivery.is_ping:
        return inf
    days = gate.retention_days
    if payload is not None and payload.retention_days is not None:
        days = min(days, payload.retention_days)
    return delivery.occurred + timedelta(days=days).total_seconds()
