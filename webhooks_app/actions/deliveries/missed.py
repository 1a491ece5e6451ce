"""Missed: what an endpoint lacks, newest first, in pages that cost little however many events there are."""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from django.db.models import Case, OuterRef, Q, QuerySet, Subquery, Value, When
from django.db.models.functions import Coalesce

from ... import conf
from ...core.states import DEAD, DEAD_LETTERED, EXHAUSTED, EXPIRED, FAILED_PERMANENT, PENDING, WINDOW_EXCEEDED
from ...db import transactions
from ...db.keyset import between
from ...exceptions import InvalidRequest
from ...models import Delivery, Endpoint, Event
from ..access.actor import WEBHOOKS_READ, Actor, require
from ..access.quotas import searching
from ..access.visible import get_endpoint
from ..endpoints.fields import Faults
from .eligible import Eligible, asking_partner
from .replay_selection import check_window

# What recovery takes up again. Of the expired ones only those whose time is not over after all; what somebody
# cancelled stays cancelled.
RECOVERED = (EXHAUSTED, FAILED_PERMANENT, DEAD_LETTERED, WINDOW_EXCEEDED, EXPIRED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """Events that occurred from `since` on and before `until`; None = whenever."""

    since: datetime
    until: datetime | None = None

    @classmethod
    def within(cls, eligible: Eligible, since: datetime | None, until: datetime | None) -> "Window":
        """Return the part of a window that events of the endpoint may lie in; None = as far as it goes."""
        return cls(since=max(since or eligible.since, eligible.since), until=until)


def lacking(
    rows: QuerySet[Event],
    endpoint: Endpoint,
    window: Window,
    *,
    states: Collection[str],
    between: tuple[int, int] | None = None,
    due_after: datetime | None = None,
) -> QuerySet[Event]:
    """Return those of `rows` that the endpoint lacks, with `delivery_key` (None: it never had a delivery).

    Args:
        states: in which a delivery counts as dead; one that was delivered before never does.
        between: keys of events, the first excluded: bounds the statement's work.
        due_after: take those as well that failed, and wait for a retry after this moment.
    """
    dead = Q(state__in=[str(state) for state in states], first_delivered_at__isnull=True)
    if due_after is not None:
        dead |= Q(state=PENDING, due_at__gt=due_after) & ~Q(last_error="")
    if between is not None:
        rows = rows.filter(pk__gt=between[0], pk__lte=between[1])
    rows = rows.filter(occurred_at__gte=window.since)
    if window.until is not None:
        rows = rows.filter(occurred_at__lt=window.until)
    # Asked event by event: joined, planners that expect one delivery compare each event with all there are.
    # An endpoint that is not registered yet has no key, and no deliveries.
    here = Delivery.objects.using(rows.db).filter(endpoint=endpoint.pk or 0, event=OuterRef("pk"))
    never = Q(replay_of__isnull=True, fanned_out_at__isnull=False)
    rows = rows.alias(lacks=Coalesce(Subquery(here.values_list(_whether(dead))[:1]), _whether(never)))
    return rows.filter(lacks=1).annotate(delivery_key=Subquery(here.values("pk")[:1])).defer("body")


def _whether(condition: Q) -> Case:
    return Case(When(condition, then=Value(1)), default=Value(0))


def delivery_key(event: Event) -> int | None:
    """Return the key of the dead delivery of an event that `lacking` found; None: it never had one."""
    key: int | None = event.delivery_key  # type: ignore[attr-defined]
    return key


# Events that one call looks at: some tenths of a second, whatever it finds.
STRETCH, STRETCHES = 5_000, 10
# More than an event's time may be ahead of its recording.
SLACK = timedelta(days=1)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_CURSOR = re.compile(r"([0-9]{1,18})\.([0-9]{1,18})")


@dataclass(frozen=True, slots=True)
class Missed:
    """An event that an endpoint lacks, and its dead delivery; None: it never had one."""

    event: Event
    delivery: Delivery | None


@dataclass(frozen=True, slots=True)
class MissedPage:
    """Some of them, newest first; `cursor` goes on behind it, None at the end. A page may be empty."""

    rows: Sequence[Missed]
    cursor: str | None


class _Place(NamedTuple):
    """Between two events of a list: behind the one of this time and key."""

    moment: datetime
    key: int

    @classmethod
    def of(cls, event: Event) -> "_Place":
        return cls(event.occurred_at, event.pk)

    def as_text(self) -> str:
        return f"{(self.moment - _EPOCH) // timedelta(microseconds=1)}.{self.key}"


def missed(
    actor: Actor,
    endpoint: Endpoint,
    *,
    since: datetime | None = None,
    until: datetime | None = None,
    cursor: str | None = None,
    limit: int = 25,
) -> MissedPage:
    """Return events whose delivery to the endpoint died, and those it may have today and never had.

    Those from before it was created are among them, and none that is past its retention, removed or not. A
    call looks at some ten thousands of events at most and returns what it found.

    Args:
        since, until: a window of `occurred_at`, `until` excluded; default: the whole retention.
        cursor: of the page before.
        limit: rows of a page at most.

    Raises:
        InvalidRequest: bad values.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:read`.
        TooManyRequests: too many searches run already.
    """
    require(actor, WEBHOOKS_READ)
    faults = Faults()
    check_window(since, until, faults)
    faults.finish()
    alias = conf.current().DATABASE
    fresh = get_endpoint(actor, endpoint.public_id)
    eligible = Eligible(alias, fresh, transactions.db_now(alias), partner_id=asking_partner(actor))
    window, place = Window.within(eligible, since, until), _read(cursor)
    with searching(actor, "since"):
        found, behind = _Search(fresh, eligible, window).page(place, limit)
    keys = {event.pk: key for event in found if (key := delivery_key(event)) is not None}
    dead = Delivery.objects.using(alias).in_bulk(list(keys.values()))
    rows = [Missed(event, dead.get(keys.get(event.pk, 0))) for event in found]
    return MissedPage(rows, behind and behind.as_text())


def _read(cursor: str | None) -> _Place | None:
    if cursor is None:
        return None
    match = _CURSOR.fullmatch(cursor)
    try:
        if match:
            return _Place(_EPOCH + timedelta(microseconds=int(match[1])), int(match[2]))
    except OverflowError:
        pass
    raise InvalidRequest([("cursor", "must be a cursor returned by a previous page")])


class _Search:
    """Goes through the events of an endpoint's scope in stretches and collects what it lacks."""

    def __init__(self, endpoint: Endpoint, eligible: Eligible, window: Window) -> None:
        self._eligible = eligible
        # As an index of the scope has them. The platform has all events: in the order of their recording.
        self._keys = ("pk",) if endpoint.scope == "platform" else ("occurred_at", "pk")
        self._window = window
        self._all = eligible.owned()
        if endpoint.scope != "platform":
            # A tenant's events of the other environment are none of its business, their number included.
            self._all = self._all.filter(self._within(), environment=endpoint.environment)
        self._lacking = lacking(eligible.wanted(), endpoint, window, states=DEAD)

    def page(self, place: _Place | None, limit: int) -> tuple[list[Event], _Place | None]:
        """Return at most so many events behind a place (None: the beginning), and where the next ones are."""
        page: list[Event] = []
        for _ in range(STRETCHES):
            end, is_last = self._end(place)
            room = limit - len(page)
            found = list(self._newest(self._lacking, place, end)[:room])
            page += [event for event in found if self._eligible.keeps(event) and self._eligible.wants(event)]
            if len(found) == room:
                place = _Place.of(found[-1])
                if len(page) == limit:
                    break
            elif is_last:
                return page, None
            else:
                place = end
        return page, place

    def _end(self, place: _Place | None) -> tuple[_Place | None, bool]:
        """Return the end of the stretch behind a place (None: of the table), and whether it is the last.

        What was recorded long before the window has not occurred in it.
        """
        ends = self._newest(self._all, place, None)[STRETCH - 1 : STRETCH]
        found = ends.values_list("occurred_at", "pk", "recorded_at").first()
        if found is None:
            return None, True
        return _Place(*found[:2]), found[2] < self._window.since - SLACK

    def _newest(self, rows: QuerySet[Event], place: _Place | None, end: _Place | None) -> QuerySet[Event]:
        """Return the rows behind a place, the event at the end included, newest first."""
        last, lowest = (each and each[-len(self._keys) :] for each in (place, end))
        return rows.filter(between(self._keys, last, lowest)).order_by(*(f"-{key}" for key in self._keys))

    def _within(self) -> Q:
        within = Q(occurred_at__gte=self._window.since)
        return within if self._window.until is None else within & Q(occurred_at__lt=self._window.until)
