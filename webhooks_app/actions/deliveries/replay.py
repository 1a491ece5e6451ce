"""Replay: events of the past become due at an endpoint again, whatever became of them before."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime

from django.db import transaction

from ... import conf
from ...core.ids import EVENT_ID
from ...core.policies import Policy
from ...core.states import PENDING
from ...db import transactions
from ...db.transactions import reading
from ...destinations.policy import policy_of
from ...exceptions import Conflict, InvalidRequest
from ...models import Delivery, Endpoint, EndpointState, Event
from ...pipeline import publisher, requeue
from ...pipeline.quotas import ROW
from ...pipeline.requeue import Place, Waiting
from ..access import audit
from ..access.actor import WEBHOOKS_REPLAY, Actor, require
from ..access.audit import lock_endpoint, lock_state
from ..access.quotas import charge, searching
from ..access.visible import get_endpoint, require_for_events, visible_events
from ..endpoints.change import check_enabled
from .cancel import in_flight, is_leased
from .eligible import Eligible, asking_partner
from .replay_selection import NEW, STATUSES, Marker, Request, checked, make_copies, open_copies, select

# What may be said, for the API's description.
REASONS = ("event_not_found", "not_subscribed", "event_unavailable", "is_copy", "delivery_in_flight")


@dataclass(frozen=True, slots=True)
class LeftOut:
    """An id that was asked for and not queued. `reason` is one of REASONS."""

    event_id: str
    reason: str


def left_out(
    actor: Actor, endpoint: Endpoint, request: Request, *, found: Mapping[int, str], busy: Collection[int]
) -> Sequence[LeftOut]:
    """Explain each id that was asked for and not queued, in the order of the request.

    Args:
        found: the ids that were selected, by their keys.
        busy: the keys of those that are being sent.
    """
    sent = {found[key] for key in busy if key in found}
    missing = [name for name in request.event_ids or () if name in sent or name not in found.values()]
    if not missing:
        return ()
    alias = conf.current().DATABASE
    eligible = Eligible(alias, endpoint, transactions.db_now(alias), partner_id=asking_partner(actor))
    known = visible_events(actor).filter(public_id__in=[name for name in missing if EVENT_ID.fullmatch(name)])
    events = {event.public_id: event for event in known.defer("body")}
    return [
        LeftOut(name, "delivery_in_flight" if name in sent else _reason(events.get(name), eligible))
        for name in missing
    ]


def _reason(event: Event | None, eligible: Eligible) -> str:
    if event is None:
        return "event_not_found"
    if event.replay_of is not None:
        return "is_copy"
    return "event_unavailable" if eligible.wants(event) else "not_subscribed"


# So many compete with the retries; more go behind everything else.
FEW = 100


@dataclass(frozen=True, slots=True)
class Replayed:
    """How many deliveries were queued, and the ids that were left out."""

    queued: int
    skipped: Sequence[LeftOut]


def replay(
    actor: Actor,
    endpoint: Endpoint,
    *,
    event_ids: Sequence[str] | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
    status: str | None = None,
    to: Endpoint | None = None,
    webhook_id: str | None = None,
) -> Replayed:
    """Make events due at the endpoint now and tell how many, and which of the ids were left out and why.

    Deliveries begin their schedule anew, ended and open ones; events the endpoint never had get their first.
    Only events that the endpoint's scope, filters and retention admit are taken, and none that is being sent
    just now.

    Args:
        event_ids: at most 100 ids; or
        since, until: a window of `occurred_at`, `until` excluded, that selects at most 1,000 events;
        status: of the window only what is `dead` here (ended, never delivered), `failed` (open, last attempt
            failed) or `succeeded` (delivered before).
        to: another endpoint of the same environment that gets them; its scope, filters and policy count.
        webhook_id: `same`, or `new`: copies under ids of their own that carry a member `replay`; default:
            the policy's choice.

    Raises:
        InvalidRequest: neither or both ways to choose, bad values, or too many events.
        TooManyRequests: too many searches run already.
        Conflict: `webhook_disabled`; `breaker_open` where the policy refuses replays meanwhile;
            `delivery_in_flight` when a single id is meant and is being sent.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:replay`, or what sensitive event types take besides.
        QuotaExceeded: the caller's keys have written too much.
    """
    require(actor, WEBHOOKS_REPLAY)
    request = checked(event_ids=event_ids, since=since, until=until, status=status, webhook_id=webhook_id)
    # A window may lie among millions, and select a thousand: few look for so many and write them at once.
    with searching(actor, "since") if request.event_ids is None else nullcontext():
        found = _found(actor, endpoint, to, request)
        return _replay(actor, endpoint, to, request, found=found)


def _replay(
    actor: Actor, endpoint: Endpoint, to: Endpoint | None, request: Request, *, found: Sequence[Event]
) -> Replayed:
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        target = _target(actor, endpoint, to)
        require_for_events(actor, target.events)
        # Copying may take a while; only what follows keeps the path from this endpoint.
        events = _selected(actor, target, request, found)
        _check_open(target, lock_state(alias, target.pk))
        chosen = _chosen(alias, target, events, request, seen_at=endpoint.pk)
        skipped = left_out(actor, target, request, found=events.names, busy=chosen.busy)
        details = _details(request, chosen.count, endpoint if to else None)
        audit.record(actor, "webhook.replayed", target, details=details)
        publisher.wake_on_commit(alias)
        charge(actor, ROW * chosen.count)
        chosen.queue(alias, target)  # last: places in lanes are given out one transaction after another
    return Replayed(chosen.count, skipped)


def _found(actor: Actor, endpoint: Endpoint, to: Endpoint | None, request: Request) -> Sequence[Event]:
    """Return the events that are meant; nothing is locked meanwhile."""
    alias, target = conf.current().DATABASE, get_endpoint(actor, (to or endpoint).public_id)
    eligible = Eligible(alias, target, transactions.db_now(alias), partner_id=asking_partner(actor))
    return select(alias, eligible, request, seen_at=endpoint.pk)


def _target(actor: Actor, endpoint: Endpoint, to: Endpoint | None) -> Endpoint:
    """Return the endpoint that gets the events, locked; the other one is only looked at."""
    if to is None:
        return lock_endpoint(actor, endpoint)
    source = get_endpoint(actor, endpoint.public_id)
    target = lock_endpoint(actor, to)
    if source.environment != target.environment:
        raise InvalidRequest([("to", f"must be a webhook of the environment {source.environment}")])
    return target


def _check_open(endpoint: Endpoint, state: EndpointState) -> None:
    check_enabled(state)
    if state.breaker != EndpointState.Breaker.CLOSED and not _policy(endpoint).replay_while_open:
        raise Conflict(
            "the webhook's circuit breaker is open",
            code="breaker_open",
            fix="Retry the request when the receiver has recovered and the breaker has closed.",
        )


def _policy(endpoint: Endpoint) -> Policy:
    return policy_of(endpoint)


@dataclass(frozen=True, slots=True)
class _Selected:
    """The events to queue, or copies of them; `names` are the ids that were asked for, by their keys."""

    events: Sequence[Event]
    names: Mapping[int, str]
    are_copies: bool


def _selected(actor: Actor, target: Endpoint, request: Request, found: Sequence[Event]) -> _Selected:
    alias = conf.current().DATABASE
    now = transactions.db_now(alias)
    # The endpoint may have changed since they were looked for.
    eligible = Eligible(alias, target, now, partner_id=asking_partner(actor))
    events = [event for event in found if eligible.takes(event)]
    if (request.webhook_id or _policy(target).replay_id) != NEW:
        return _Selected(events, {event.pk: event.public_id for event in events}, are_copies=False)
    # Who presses the button twice means the same copies.
    known = open_copies(alias, target, events)
    rest = [event for event in events if event.pk not in known]
    copies = known | make_copies(alias, rest, Marker(now, actor.request_id or None))
    made = {copies[event.pk]: event.public_id for event in events if event.pk in copies}
    return _Selected(list(made), {copy.pk: name for copy, name in made.items()}, are_copies=True)


@dataclass(frozen=True, slots=True)
class _Chosen:
    """What nobody sends just now: open deliveries to restart, and places to queue; `busy` are the others."""

    now: datetime
    waiting: Sequence[Waiting]
    places: Sequence[Place]
    busy: set[int]

    @property
    def count(self) -> int:
        """How many are queued."""
        return len(self.waiting) + len(self.places)

    def queue(self, alias: str, target: Endpoint) -> None:
        """Make them due."""
        priority = requeue.RETRY if self.count <= FEW else requeue.BULK
        with reading(alias) as tx:
            requeue.restart(tx, target.pk, self.waiting, self.now)
            requeue.queue(tx, target.pk, self.places, priority=priority, now=self.now, delivered_too=True)


def _chosen(alias: str, target: Endpoint, selected: _Selected, request: Request, *, seen_at: int) -> _Chosen:
    now = transactions.db_now(alias)
    known = _known(alias, target, selected.events)
    events = selected.events
    if request.status and seen_at == target.pk and not selected.are_copies:
        # The status may have changed while the lock was waited for.
        still = _still(alias, known.values(), request.status)
        events = [event for event in events if event.pk in still]
    busy = {key for key, row in known.items() if is_leased(row, now)}
    free = [event for event in events if event.pk not in busy]
    if events and not free and request.event_ids is not None and len(request.event_ids) == 1:
        raise in_flight()
    places: list[Place] = []
    waiting: list[Waiting] = []
    for event in free:
        row = known.get(event.pk)
        if row is not None and row.state == PENDING:
            waiting.append(Waiting(row.pk, row.lane))
        elif row is None or not selected.are_copies:
            places.append(Place.of(event, target.ordering, row.pk if row else None))
    return _Chosen(now, waiting, places, busy)


def _known(alias: str, endpoint: Endpoint, events: Sequence[Event]) -> dict[int, Delivery]:
    rows = Delivery.objects.using(alias).filter(
        endpoint=endpoint, event_id__in=[event.pk for event in events]
    )
    return {row.event_id: row for row in rows}


def _still(alias: str, rows: Collection[Delivery], status: str) -> set[int]:
    chosen = Delivery.objects.using(alias).filter(STATUSES[status], pk__in=[row.pk for row in rows])
    return set(chosen.values_list("event_id", flat=True))


def _details(request: Request, queued: int, source: Endpoint | None) -> dict[str, object]:
    details: dict[str, object] = {"queued": queued}
    if source is not None:
        details["from"] = source.public_id
    if request.webhook_id is not None:
        details["webhook_id"] = request.webhook_id
    if request.event_ids is not None:
        return {**details, "asked": len(request.event_ids)}
    window = {"since": request.since, "until": request.until}
    shown = {name: moment.isoformat() for name, moment in window.items() if moment is not None}
    return {**details, "status": request.status, **shown}
