"""Match events to endpoints and assign them to ordering groups.

Tenant isolation fails closed: a missing, unknown or contradictory value on either side never matches.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from ..text.texts import translatable
from ..validation import InvalidValue
from .ownership import may_receive

# Standard Webhooks recommends letters, digits and "_" between dots. CloudEvents producers and
# providers also use "-", "/" and ":", as in com.my-shop.order.paid and orders/create.
EVENT_TYPE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_/:-]*(?:\.[A-Za-z0-9_/:-]+)*")
EVENT_TYPE_RULE: Final = (
    "must be words of A-Z a-z 0-9 _ separated by . - / or :, such as order.paid, at most 128 characters"
)
EVENT_PATTERN = re.compile(rf"(?:\*|{EVENT_TYPE.pattern}(?:[./:]\*)?)")
# The endings of a prefix pattern, such as order.* or orders/*.
WILDCARDS: Final = (".*", "/*", ":*")
ALL_EVENTS_PATTERN = "*"
MAX_PATTERNS = 100
MAX_PATTERN_LENGTH = 128


def check_patterns(events: Sequence[str]) -> None:
    """Check an endpoint's list of event patterns, as parsed from JSON.

    The list is empty, ``["*"]``, or up to 100 distinct event types and prefix patterns such as
    ``order.*``. ``*`` cannot be combined with other entries, because it already matches every type.

    Raises ``InvalidValue`` with the path of the first invalid entry.
    """
    if not isinstance(events, list | tuple):
        raise InvalidValue("events", 'must be a list such as ["order.*"]')
    if len(events) > MAX_PATTERNS:
        raise InvalidValue("events", translatable("must have at most {limit} entries", limit=MAX_PATTERNS))
    seen: set[str] = set()
    for index, name in enumerate(events):
        problem = _find_pattern_error(name, is_only_entry=len(events) == 1, seen=seen)
        if problem:
            raise InvalidValue(f"events/{index}", problem)
        seen.add(name)


def _find_pattern_error(name: object, *, is_only_entry: bool, seen: set[str]) -> str | None:
    if not isinstance(name, str):
        return "must be a string"
    if name == ALL_EVENTS_PATTERN:
        return (
            None
            if is_only_entry
            else translatable('"*" matches all events and cannot be combined with other entries')
        )
    if len(name) > MAX_PATTERN_LENGTH:
        return translatable("must have at most {limit} characters", limit=MAX_PATTERN_LENGTH)
    if not EVENT_PATTERN.fullmatch(name):
        return translatable('must be "*", an event type such as order.created, or a prefix such as order.*')
    return translatable("must not be repeated") if name in seen else None


def matches(pattern: str, event_type: str) -> bool:
    """Return whether a pattern matches an event type."""
    return not find_uncovered_patterns([pattern], [event_type])


def find_uncovered_patterns(before: Sequence[str], after: Sequence[str]) -> list[str]:
    """Return the patterns in `after` that match event types not covered by `before`."""
    prefixes = (
        ("",)
        if ALL_EVENTS_PATTERN in before
        else tuple(name[:-1] for name in before if name.endswith(WILDCARDS))
    )
    return [name for name in after if name not in before and not name.startswith(prefixes)]


# An event of these types is created for one specific endpoint. It is never sent to other endpoints, even if
# their patterns match.
NEVER_FANNED_OUT = frozenset({"webhook.test", "webhook.ping", "webhook.verify"})
# This prefix is reserved for operational events about endpoints. Projects cannot emit such types.
RESERVED_TYPE_PREFIX = "webhook."
ATTEMPT_EXHAUSTED: Final = "webhook.attempt_exhausted"
# Events of these types go to platform and partner endpoints. They go to a tenant's endpoints only if the
# policy of the affected endpoint sets `notify_tenant`.
OPERATIONAL_TYPES = frozenset({ATTEMPT_EXHAUSTED, "webhook.disabled", "webhook.recovered", "webhook.warning"})
Scope = Literal["tenant", "partner", "platform"]


@dataclass(frozen=True, slots=True)
class EventAttributes:
    """The attributes of an event that are used for matching.

    Attributes:
        partner_id: The partner of the event's tenant.
        about_endpoint_id: The ``Subscription.endpoint_id`` that an operational event concerns. That
            endpoint never receives the event.
        notify_tenant: Whether the tenant's other endpoints receive the operational event.
        backfill_endpoint_id: The ``Subscription.endpoint_id`` whose backfill has created the event. Only
            that endpoint receives it.
    """

    type: str
    tenant_id: str | None
    partner_id: str | None
    identity_id: str | None
    environment: str
    about_endpoint_id: str = ""
    notify_tenant: bool = False
    channels: tuple[str, ...] = ()
    backfill_endpoint_id: str = ""


@dataclass(frozen=True, slots=True)
class Subscription:
    """An endpoint's event filters, precompiled for fast matching.

    Attributes:
        events: ``("*",)``, or event types and patterns such as ``order.*``. An empty tuple matches nothing.
        identity_ids: The identities to match. None matches all events, and an empty tuple matches none.
        chosen_by_partner: The ID of the partner that configured the URL of a tenant's endpoint, if any. That
            partner can read the requests, so an event matches only if its ``partner_id`` is this ID.
        channels: An event must have at least one of these channels. None matches all events.
    """

    scope: Scope
    tenant_id: str | None
    partner_id: str | None
    environment: str
    events: tuple[str, ...]
    identity_ids: tuple[str, ...] | None
    endpoint_id: str = ""
    chosen_by_partner: str | None = None
    channels: frozenset[str] | None = None
    _exact_types: frozenset[str] = field(init=False, repr=False, compare=False)
    _prefixes: tuple[str, ...] = field(init=False, repr=False, compare=False)
    _identities: frozenset[str] | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        """Compile the filters. An empty prefix matches every type."""
        patterns = [name for name in self.events if name.endswith(WILDCARDS)]
        prefixes = ("",) if ALL_EVENTS_PATTERN in self.events else tuple(name[:-1] for name in patterns)
        identities = None if self.identity_ids is None else frozenset(self.identity_ids)
        object.__setattr__(self, "_exact_types", frozenset(self.events).difference(patterns))
        object.__setattr__(self, "_prefixes", prefixes)
        object.__setattr__(self, "_identities", identities)


def is_subscribed(subscription: Subscription, event: EventAttributes) -> bool:
    """Return whether the endpoint subscribes to ``event``.

    The caller is responsible for excluding disabled and deleted endpoints.
    """
    return (
        subscription.environment == event.environment
        and is_selected(subscription, event)
        and _is_in_scope(subscription, event)
        and event.type not in NEVER_FANNED_OUT
        and event.backfill_endpoint_id in ("", subscription.endpoint_id)
        and (event.type not in OPERATIONAL_TYPES or _receives_operational_event(subscription, event))
    )


def is_selected(subscription: Subscription, event: EventAttributes) -> bool:
    """Return whether the subscription's types, identities and channels select the event, in any scope."""
    return (
        (event.type in subscription._exact_types or event.type.startswith(subscription._prefixes))
        and _matches_identity(subscription, event)
        and (subscription.channels is None or not subscription.channels.isdisjoint(event.channels))
    )


def _matches_identity(subscription: Subscription, event: EventAttributes) -> bool:
    if subscription._identities is None:
        return True
    return bool(event.identity_id) and event.identity_id in subscription._identities


def _is_in_scope(subscription: Subscription, event: EventAttributes) -> bool:
    """Return whether the event is within the endpoint's tenant, partner or platform scope."""
    match subscription.scope:
        case "tenant":
            is_consistent = bool(subscription.tenant_id) and not subscription.partner_id
        case "partner":
            is_consistent = bool(subscription.partner_id) and not subscription.tenant_id
        case "platform":
            return not subscription.tenant_id and not subscription.partner_id
        case _:
            return False
    return is_consistent and may_receive(subscription, event)


def _receives_operational_event(subscription: Subscription, event: EventAttributes) -> bool:
    if event.about_endpoint_id and event.about_endpoint_id == subscription.endpoint_id:
        return False
    return subscription.scope != "tenant" or event.notify_tenant


# The values of an endpoint's `ordering` field.
NONE: Final = "none"
FIFO: Final = "fifo"
SUBJECT: Final = "subject"
ORDERINGS: Final = (NONE, FIFO, SUBJECT)
MAX_ORDERING_KEY_LENGTH = 200


def get_ordering_group(
    ordering: str, *, tenant_id: str | None, owner_kind: str | None, owner_id: str | None
) -> str | None:
    """Return the key of an event's ordering group, or None if the event is unordered.

    The deliveries in an ordering group are sent one at a time. With ``fifo`` ordering, all events are in one
    group, whose key is empty. With ``subject`` ordering, each sequence owner (``owner_kind`` and
    ``owner_id``) has its own group, whose key has at most 200 characters. Events without a sequence owner are
    then unordered.
    """
    if ordering == FIFO:
        return ""
    if ordering != SUBJECT or owner_id is None:
        return None
    # Length prefixes keep the keys unique regardless of the characters in the IDs.
    key = "".join(
        "-" if part is None else f"{len(part)}:{part}" for part in (tenant_id, owner_kind, owner_id)
    )
    if len(key) <= MAX_ORDERING_KEY_LENGTH:
        return key
    return "#" + hashlib.sha256(key.encode("utf-8", "surrogatepass")).hexdigest()
