"""Recover: everything an endpoint lacks since a moment becomes due again, in the background."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Count, Exists, Max, OuterRef, Q, QuerySet

from ... import conf
from ...core.states import DEAD_LETTERED
from ...db import transactions
from ...db.transactions import Tx
from ...models import Delivery, Endpoint, Event, Job
from ...pipeline import requeue
from ...pipeline.requeue import Place, Waiting
from ..access.actor import WEBHOOKS_REPLAY, Actor, require
from ..access.quotas import searching
from ..access.visible import get_endpoint, require_for_events
from ..deliveries.cancel import open_rows
from ..deliveries.eligible import COLUMNS, Eligible, asking_partner, has_payload
from ..deliveries.missed import RECOVERED, Window, delivery_key, lacking
from ..deliveries.replay_selection import check_window
from ..endpoints.change import check_enabled
from ..endpoints.fields import Faults
from ..retention.erase_outbox import settle
from . import job as jobs
from .job import BATCH, Portion, Written, moment_of
from .rows import lock_orderings, note, walk

# A retry that comes so soon needs no help.
SOON = timedelta(minutes=1)
# How deliveries end that come due at a disabled endpoint.
UNTRIED = (DEAD_LETTERED,)
# Longer than a fan-out takes, which notes when it began.
FAN_OUT = timedelta(minutes=1)


def recover(actor: Actor, endpoint: Endpoint, *, since: datetime, until: datetime | None = None) -> Job:
    """Begin a job that queues what the endpoint lacks of the events that occurred since then.

    That is deliveries that died and were never delivered, unless somebody cancelled them; those that failed
    and wait for a retry more than a minute away; and events of the endpoint's scope and today's filters that
    it has no delivery of, such as those from while it was disabled and from before it was created.

    Each begins its schedule anew. Events that are expired or past their retention never leave again.

    Args:
        since: of `occurred_at`.
        until: before which; default: all that is recorded by now.

    Raises:
        InvalidRequest: bad values, or more than a million events.
        Conflict: `webhook_disabled`.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:replay`, or what sensitive event types take besides.
    """
    require(actor, WEBHOOKS_REPLAY)
    _check(since, until)
    return _begin(actor, _look(actor, endpoint, since=since, until=until, path="since"))


def replay_from_earliest(actor: Actor, endpoint: Endpoint, *, total: int | None = None) -> Job:
    """Begin a job that queues every retained event the endpoint may have and lacks.

    Args:
        total: as `count_from_earliest` has counted; None: counted here.

    Raises:
        InvalidRequest: naming `from`, for more than a million events.
        Conflict, NotFound, PermissionDenied: as `recover`.
    """
    require(actor, WEBHOOKS_REPLAY)
    return _begin(actor, _look(actor, endpoint, since=None, until=None, path="from", total=total))


def count_from_earliest(endpoint: Endpoint) -> int:
    """Return how many retained events an endpoint may have that is yet to be registered.

    It may read a million, so call it outside of a transaction that others wait for.

    Raises:
        InvalidRequest: naming `from`, for more than a million events.
    """
    alias = conf.current().DATABASE
    eligible = Eligible(alias, endpoint, transactions.db_now(alias))
    return _count(eligible, endpoint, Window.within(eligible, None, None), "from")


def count_catch_up(actor: Actor, endpoint: Endpoint, *, since: datetime | None) -> tuple[int, bool]:
    """Return how many events `catch_up` would queue by now, and whether it has to leave some out.

    These occurred before `since`, have expired, or may be past their retention. Call it outside of a
    transaction.

    Raises InvalidRequest when they are too many for a job, and TooManyRequests.
    """
    alias = conf.current().DATABASE
    eligible = Eligible(alias, endpoint, transactions.db_now(alias), partner_id=asking_partner(actor))
    disabled_at = endpoint.state.disabled_at or endpoint.created_at

    def count(rows: QuerySet[Event], since: datetime | None) -> int:
        own = rows.filter(_since_disabled(endpoint, disabled_at))
        window = Window.within(eligible, since, None)
        return jobs.count(lacking(own, endpoint, window, states=UNTRIED), "since")

    with searching(actor, "since"):
        missed, left = count(eligible.wanted(), None), count(eligible.rows().filter(has_payload()), since)
    return left, left < missed or disabled_at < eligible.since


def catch_up(actor: Actor, endpoint: Endpoint, *, since: datetime | None, total: int) -> Job:
    """Begin a job that queues what an endpoint has missed because it was disabled, and nothing else.

    Call it in the transaction that enables it, with the endpoint as it was before and the `total` of
    `count_catch_up`. Errors are those of `recover`.
    """
    require(actor, WEBHOOKS_REPLAY)
    seen = _look(actor, endpoint, since=since, until=None, path="since", total=total)
    return _begin(actor, seen, disabled_at=(endpoint.state.disabled_at or endpoint.created_at).isoformat())


def _since_disabled(endpoint: Endpoint, moment: datetime) -> Q:
    """Return the condition that an event came, or its delivery ended, since the endpoint was disabled."""
    ended = Delivery.objects.filter(endpoint=endpoint.pk, event=OuterRef("pk"), finished_at__gte=moment)
    return Q(fanned_out_at__gte=max(endpoint.created_at, moment - FAN_OUT)) | Q(Exists(ended))


def recoverable(actor: Actor, endpoint: Endpoint, *, since: datetime, until: datetime | None = None) -> int:
    """Return how many events `recover` would queue by now, at most; arguments and errors are the same."""
    require(actor, WEBHOOKS_REPLAY)
    _check(since, until)
    return _look(actor, endpoint, since=since, until=until, path="since").total


def recoverable_since(actor: Actor, endpoint: Endpoint, moments: Iterable[datetime]) -> dict[datetime, int]:
    """Return the same for several beginnings; what is too much for one recovery is left out.

    Errors are those of `recover`.
    """
    require(actor, WEBHOOKS_REPLAY)
    fresh, eligible = _open(actor, endpoint)
    windows = {since: Window.within(eligible, since, None).since for since in moments}
    if not windows:
        return {}
    whole = Window(since=min(windows.values()))
    counts = {
        f"since_{place}": Count("pk", filter=Q(occurred_at__gte=since))
        for place, since in enumerate(windows.values())
    }
    with searching(actor, "since"):
        found = [rows.aggregate(**counts) for rows in _missing(eligible, fresh, whole)]
    totals = [sum(each[name] for each in found) for name in counts]
    return {since: total for since, total in zip(windows, totals, strict=True) if total <= jobs.MAX_TOTAL}


def _check(since: object, until: object) -> None:
    faults = Faults()
    if since is None:
        faults.add("since", "is required")
    check_window(since, until, faults)
    faults.finish()


@dataclass(frozen=True, slots=True)
class _Seen:
    """The endpoint as it is now, and what it lacks in a window."""

    endpoint: Endpoint
    window: Window
    total: int


def _look(
    actor: Actor,
    endpoint: Endpoint,
    *,
    since: datetime | None,
    until: datetime | None,
    path: str,
    total: int | None = None,
) -> _Seen:
    fresh, eligible = _open(actor, endpoint)
    # The clocks of those who emit may be ahead: what is recorded later, the last key leaves out.
    window = Window.within(eligible, since, until)
    if total is None:
        with searching(actor, path):
            total = _count(eligible, fresh, window, path)
    return _Seen(fresh, window, total)


def _open(actor: Actor, endpoint: Endpoint) -> tuple[Endpoint, Eligible]:
    alias = conf.current().DATABASE
    fresh = get_endpoint(actor, endpoint.public_id)
    require_for_events(actor, fresh.events)
    check_enabled(fresh.state)
    return fresh, Eligible(alias, fresh, transactions.db_now(alias), partner_id=asking_partner(actor))


def _count(eligible: Eligible, endpoint: Endpoint, window: Window, path: str) -> int:
    return sum(jobs.count(rows, path) for rows in _missing(eligible, endpoint, window))


def _missing(eligible: Eligible, endpoint: Endpoint, window: Window) -> tuple[QuerySet[Any], QuerySet[Any]]:
    """Return the events that a recovery would queue, and the deliveries that it would hasten."""
    rows = lacking(eligible.rows().filter(has_payload()), endpoint, window, states=RECOVERED)
    # Asked apart: with another state in question a database may read all deliveries.
    later = open_rows(conf.current().DATABASE, endpoint.pk or 0).exclude(last_error="")
    later = later.filter(due_at__gt=eligible.now + SOON, occurred_at__gte=window.since)
    if window.until is not None:
        later = later.filter(occurred_at__lt=window.until)
    return rows, later


def _begin(actor: Actor, seen: _Seen, **more: str) -> Job:
    window = seen.window
    newest = Event.objects.using(conf.current().DATABASE).aggregate(last=Max("pk"))["last"]
    return jobs.begin(
        actor,
        Job.Kind.RECOVER,
        endpoint=seen.endpoint,
        total=seen.total,
        params={
            "since": window.since.isoformat(),
            "until": window.until and window.until.isoformat(),
            "last": newest or 0,
            "partner_id": asking_partner(actor),
            **more,
        },
        action="webhook.recovery_begun",
    )


class RecoverSteps:
    """Walks the events by key, which is the order in which they were recorded."""

    def look(self, alias: str, job: Job) -> Portion:
        """Find the next events that the endpoint lacks."""
        disabled_at = moment_of(job.params, "disabled_at") if "disabled_at" in job.params else None
        # A fan-out that was under way when the endpoint was enabled may still have left it out.
        last = settle(alias) if disabled_at else int(job.params["last"])
        endpoint = jobs.endpoint_of(alias, job)
        if endpoint is None:
            return Portion((), job.cursor, is_last=True)
        partner_id = job.params.get("partner_id")
        # Whoever catches up was promised what was alive then; what has expired since ends as a delivery.
        now = job.created_at if disabled_at else transactions.db_now(alias)
        eligible = Eligible(alias, endpoint, now, partner_id=partner_id)
        # Its beginning may have left the retention since.
        window = Window.within(eligible, moment_of(job.params, "since"), moment_of(job.params, "until"))
        rows = eligible.rows().filter(
            has_payload(), _since_disabled(endpoint, disabled_at) if disabled_at else Q()
        )
        states = UNTRIED if disabled_at else RECOVERED

        def read(low: int, high: int, limit: int) -> list[Event]:
            found = lacking(
                rows, endpoint, window, states=states, between=(low, high), due_after=eligible.now + SOON
            )
            return list(found.only(*COLUMNS).order_by("pk")[:limit])

        found = walk(read, lambda event: event.pk, after=job.cursor, last=last, limit=BATCH)
        taken = [event for event in found.rows if eligible.takes(event)]
        return Portion(taken, found.reached, found.reached >= last, len(found.rows) - len(taken))

    def write(self, tx: Tx, job: Job, portion: Portion, now: datetime) -> Written:
        """Queue them. A disabled endpoint stops the job; of a deleted one everything is skipped."""
        key = job.endpoint_id or 0
        orderings = lock_orderings(tx, [key])
        if key not in orderings:
            return Written()
        ordering = orderings[key]
        if ordering is None:
            return Written(stop="webhook_disabled")
        places = [Place.of(event, ordering, delivery_key(event)) for event in portion.rows]
        known = [Waiting(each.delivery_id, each.lane) for each in places if each.delivery_id is not None]
        queued = requeue.restart(tx, key, known, now, priority=requeue.BULK)
        queued += requeue.queue(tx, key, places, priority=requeue.BULK, now=now)
        if queued and not job.done:
            # Where to look for what became of them.
            note(tx, job.pk, {**job.params, "first": places[0].event_id})
        skipped = portion.skipped + len(places) - queued
        return Written(queued, skipped)
