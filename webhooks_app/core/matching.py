"""Event patterns, which endpoints get an event, and in which lane it waits there.

Isolation fails closed: whatever is missing, unknown or contradictory on either side matches nothing.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from .faults import Fault
from .texts import say

# Standard Webhooks recommends letters, digits and "_" between dots. CloudEvents producers and
# providers also use "-", "/" and ":", as in com.my-shop.order.paid and orders/create.
EVENT_TYPE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_/:-]*(?:\.[A-Za-z0-9_/:-]+)*")
EVENT_TYPE_RULE: Final = (
    "must be words of A-Z a-z 0-9 _ separated by . - / or :, such as order.paid, at most 128 characters"
)
EVENT_PATTERN = re.compile(rf"(?:\*|{EVENT_TYPE.pattern}(?:[./:]\*)?)")
# The endings of a prefix pattern, such as order.* or orders/*.
WILDCARDS: Final = (".*", "/*", ":*")
EVERYTHING = "*"
MAX_PATTERNS = 100
MAX_PATTERN_LENGTH = 128


def check_patterns(events: Sequence[str]) -> None:
    """Check an endpoint's list of event patterns, as parsed from JSON.

    The list is empty, ``["*"]``, or up to 100 distinct event types and prefix patterns such as
    ``order.*``. ``*`` cannot be combined with other entries, because it would hide them.

    Raises ``Fault`` with the place of the first mistake.
    """
    if not isinstance(events, list | tuple):
        raise Fault("events", 'must be a list such as ["order.*"]')
    if len(events) > MAX_PATTERNS:
        raise Fault("events", say("must have at most {most} entries", most=MAX_PATTERNS))
    seen: set[str] = set()
    for place, name in enumerate(events):
        problem = _problem(name, alone=len(events) == 1, seen=seen)
        if problem:
            raise Fault(f"events/{place}", problem)
        seen.add(name)


def _problem(name: object, *, alone: bool, seen: set[str]) -> str | None:
    if not isinstance(name, str):
        return "must be a string"
    if name == EVERYTHING:
        return None if alone else say('"*" matches all events and cannot be combined with other entries')
    if len(name) > MAX_PATTERN_LENGTH:
        return say("must have at most {most} characters", most=MAX_PATTERN_LENGTH)
    if not EVENT_PATTERN.fullmatch(name):
        return say('must be "*", an event type such as order.created, or a prefix such as order.*')
    return say("must not be repeated") if name in seen else None


def matches(pattern: str, event_type: str) -> bool:
    """Whether a pattern names an event type."""
    return not wider([pattern], [event_type])


def wider(before: Sequence[str], after: Sequence[str]) -> list[str]:
    """Return those of an endpoint's new event patterns that admit events which the ones before did not."""
    prefixes = (
        ("",) if EVERYTHING in before else tuple(name[:-1] for name in before if name.endswith(WILDCARDS))
    )
    return [name for name in after if name not in before and not name.startswith(prefixes)]


# Sent to one endpoint on request; never an event that others should have had.
NEVER_FANNED_OUT = frozenset({"webhook.test", "webhook.ping", "webhook.verify"})
# The sender's own events tell of a webhook alone; hosts cannot emit such types.
OWN = "webhook."
GIVEN_UP: Final = "webhook.attempt_exhausted"
# About an endpoint; for those who run it, and for its tenant only where the policy says so.
OPERATIONAL = frozenset({GIVEN_UP, "webhook.disabled", "webhook.recovered", "webhook.warning"})
Scope = Literal["tenant", "partner", "platform"]


@dataclass(frozen=True, slots=True)
class EventFacts:
    """What matching needs to know of an event.

    ``partner_id`` is the partner of the event's tenant. ``about`` is the endpoint an operational event is
    about (the same kind of id as ``Subscription.endpoint_id``), which never hears of itself;
    ``notify_tenant`` lets the tenant's other endpoints have it.
    """

    type: str
    tenant_id: str | None
    partner_id: str | None
    identity_id: str | None
    environment: str
    about: str = ""
    notify_tenant: bool = False


@dataclass(frozen=True, slots=True)
class Subscription:
    """What an endpoint wants, taken apart once so that ``wants`` is cheap.

    ``events`` is ``("*",)``, or event types and prefix patterns such as ``order.*``; ``()`` is nothing.
    ``identity_ids`` ``None`` is every event, ``()`` none. ``chosen_by_partner`` is the partner that chose
    where a tenant's endpoint is: it reads what goes there, so it gets only what is its tenant's.
    """

    scope: Scope
    tenant_id: str | None
    partner_id: str | None
    environment: str
    events: tuple[str, ...]
    identity_ids: tuple[str, ...] | None
    endpoint_id: str = ""
    chosen_by_partner: str | None = None
    _names: frozenset[str] = field(init=False, repr=False, compare=False)
    _prefixes: tuple[str, ...] = field(init=False, repr=False, compare=False)
    _identities: frozenset[str] | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        """Compile the filters. An empty prefix is the prefix of everything."""
        patterns = [name for name in self.events if name.endswith(WILDCARDS)]
        prefixes = ("",) if EVERYTHING in self.events else tuple(name[:-1] for name in patterns)
        identities = None if self.identity_ids is None else frozenset(self.identity_ids)
        object.__setattr__(self, "_names", frozenset(self.events).difference(patterns))
        object.__setattr__(self, "_prefixes", prefixes)
        object.__setattr__(self, "_identities", identities)


def wants(sub: Subscription, event: EventFacts) -> bool:
    """Whether the endpoint behind ``sub`` is to receive ``event``.

    Says nothing about the endpoint being enabled or deleted: that is the query's part.
    """
    return (
        sub.environment == event.environment
        and (event.type in sub._names or event.type.startswith(sub._prefixes))
        and _wants_identity(sub, event)
        and _sees(sub, event)
        and event.type not in NEVER_FANNED_OUT
        and (event.type not in OPERATIONAL or _may_hear(sub, event))
    )


def _wants_identity(sub: Subscription, event: EventFacts) -> bool:
    if sub._identities is None:
        return True
    return bool(event.identity_id) and event.identity_id in sub._identities


def _sees(sub: Subscription, event: EventFacts) -> bool:
    """The tenant's own events, those of the partner's tenants, or all: exactly what the scope says."""
    match sub.scope:
        case "tenant":
            is_own = bool(sub.tenant_id) and not sub.partner_id and sub.tenant_id == event.tenant_id
            return is_own and sub.chosen_by_partner in (None, event.partner_id)
        case "partner":
            return bool(sub.partner_id) and not sub.tenant_id and sub.partner_id == event.partner_id
        case "platform":
            return not sub.tenant_id and not sub.partner_id
        case _:
            return False


def _may_hear(sub: Subscription, event: EventFacts) -> bool:
    if event.about and event.about == sub.endpoint_id:
        return False
    return sub.scope != "tenant" or event.notify_tenant


NONE: Final = "none"
FIFO: Final = "fifo"
SUBJECT: Final = "subject"
ORDERINGS: Final = (NONE, FIFO, SUBJECT)
MAX_LANE = 200


def lane_of(
    ordering: str, *, tenant_id: str | None, owner_kind: str | None, owner_id: str | None
) -> str | None:
    """Return the lane of an event at an endpoint with this ``ordering``; ``None`` is unordered.

    ``fifo`` has one lane, ``""``. ``subject`` has one per owner, a text of at most 200 characters that no
    other owner has, whatever characters the ids are made of; an event without owner is unordered there.
    """
    if ordering == FIFO:
        return ""
    if ordering != SUBJECT or owner_id is None:
        return None
    # Lengths before the texts: no two owners are joined to the same lane.
    lane = "".join(
        "-" if part is None else f"{len(part)}:{part}" for part in (tenant_id, owner_kind, owner_id)
    )
    if len(lane) <= MAX_LANE:
        return lane
    return "#" + hashlib.sha256(lane.encode("utf-8", "surrogatepass")).hexdigest()
