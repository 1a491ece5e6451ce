"""How one webhook did: figures and charts of a period, the most frequent answers, and what it is set to."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any, Final

from django.utils.formats import date_format
from django.utils.functional import Promise
from django.utils.timesince import timesince
from django.utils.timezone import localtime
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from .. import conf
from ..actions.endpoints.keys import schemes_of
from ..core.causes import cause_of, status_name
from ..core.matching import EVERYTHING
from ..core.states import AttemptResult
from ..core.untrusted import printable
from ..destinations.policy import policy_of
from ..models import Endpoint, EndpointState
from ..models.statistic import Statistic
from ..ops.health import Health
from ..ops.overview import DAY, Glance, Overview, glances
from ..ops.report import Period, Report
from ..ops.statistics import Figures, total
from . import texts
from .charts import Chart, chart, curves
from .deliveries import why_held
from .texts import isolated, translated

# Of more event types than one reads at a glance, the first are shown.
MOST_TYPES: Final = 3
OUTCOMES: Final = (Statistic.Outcome.DELIVERED, Statistic.Outcome.RETRIED, Statistic.Outcome.FAILED)
_HOUR: Final = timedelta(hours=1)

_REASON: Final = EndpointState.DisabledReason
# How the sentence goes on that says since when a webhook is off.
WHY_OFF: Final[Mapping[str, str | Promise]] = {
    _REASON.FAILING: _("after days of failures"),
    _REASON.GONE: _("because the server returned 410 Gone"),
    _REASON.CONSUMER: _("at the receiver's request"),
    _REASON.URL_CHANGED: _("until a test event to the new URL succeeds"),
    _REASON.UNVERIFIED: _("until a test event succeeds"),
    _REASON.EXPIRED: _("because it expired"),
    _REASON.PARTNER_CHANGED: _("because its tenant no longer belongs to the partner that set the URL"),
}
_RATE_LIMITS: Final = {
    "webhook": _("This webhook has reached its rate limit."),
    "tenant": _("The account has reached the rate limit that all of its webhooks share."),
    "host": _("The rate limit for requests to this host has been reached."),
    "unproven": _("A lower rate limit applies until the first delivery to this URL succeeds."),
}


def why_waiting(endpoint: Endpoint, found: Report) -> str:
    """Return why pending deliveries are held back, or "" if they are not or another banner says so."""
    if not found.waiting or not endpoint.state.enabled or endpoint.state.paused:
        return ""
    if held := why_held(endpoint.state):
        return held
    health = Health(conf.current().DATABASE, endpoint, found.now)
    if health.hold_until:
        until = texts.moment(health.hold_until, seconds=True)
        return gettext("The receiving server asked for a pause until {time}.").format(time=isolated(until))
    if health.limited_by:
        outlook = gettext("The events are sent automatically as the limit allows.")
        return f"{_RATE_LIMITS[health.limited_by]} {outlook}"
    return ""


def figures(found: Report, period: Period) -> dict[str, Any]:
    """Return the sums of a period, and its charts."""
    whole = total(found.spans)
    delivered, retried, failed = _counts(whole)
    times = [each.latency for each in found.spans]
    return {
        "delivered": delivered,
        "retried": retried,
        "failed": failed,
        "recovered": found.recovered,
        "share": delivered_percentage(delivered, failed),
        "latency": whole.latency,
        "chart": _chart(found, period),
        "curves": curves([(each.p50_ms, each.p95_ms) for each in times]),
    }


def delivered_percentage(delivered: int, failed: int) -> float | None:
    """Return the share of successful deliveries. It never rounds to 100% while any delivery is failed."""
    if not failed:
        return 100.0 if delivered else None
    return min(99.9, 100 * delivered / (delivered + failed))


def _counts(figures: Figures) -> tuple[int, int, int]:
    delivered, retried, failed = (figures.outcomes[each] for each in OUTCOMES)
    return delivered, retried, failed


def _chart(found: Report, period: Period) -> Chart:
    # As the clock goes now: days had other ends before daylight saving began.
    present = localtime(found.now)
    moments = [*(present - (found.now - each) for each in period.moments(found.now)), present]
    names = [date_format(each, period.clock) for each in moments]
    spans = [
        (begin if period.length == DAY else f"{begin}–{end}", *_counts(each))
        for (begin, end), each in zip(pairwise(names), found.spans, strict=True)
    ]
    # Four or five marks fit below the chart, and the present moment at its end.
    step = period.spans // (5 if period.spans % 4 else 4)
    marks = (*moments[:-1:step], moments[-1])
    return replace(chart(spans), names=[date_format(each, period.mark) for each in marks])


@dataclass(frozen=True, slots=True)
class Answer:
    """What a receiver has answered so often; `share` is in hundredths of the most frequent answer."""

    name: str
    count: int
    share: float
    is_bad: bool


def answers(found: Sequence[Figures], *, whose: str = "Their") -> list[Answer]:
    """Return the most frequent answers; `whose` server gave them."""
    most = max((each.attempts for each in found), default=1)
    return [
        Answer(
            _name_of(each, whose),
            each.attempts,
            round(100 * each.attempts / most, 1),
            is_bad=bool(each.error),
        )
        for each in found
    ]


def _name_of(figures: Figures, whose: str) -> str:
    if figures.http_status is not None:
        return isolated(status_name(figures.http_status))
    cause = cause_of(AttemptResult(error=figures.error or ""), whose=whose)
    return translated(cause.message).rstrip(".") if cause else gettext("Accepted")


def about(endpoint: Endpoint, now: datetime) -> dict[str, str]:
    """Return what a webhook receives, and how often that is tried."""
    waits = policy_of(endpoint).waits
    tries = gettext("Up to {count}").format(count=len(waits) + 1)
    if sum(waits) >= 60:
        span = timesince(now, now + timedelta(seconds=sum(waits)))
        tries = gettext("Up to {count} within {span}").format(count=len(waits) + 1, span=span)
    form = (
        endpoint.format if endpoint.payload_mode == "thin" else f"{endpoint.format}, {endpoint.payload_mode}"
    )
    return {
        gettext("Subscribed events"): receives(endpoint.events),
        gettext("Payload format"): form,
        gettext("Signature scheme"): ", ".join(schemes_of(endpoint.secrets.all())) or texts.NOTHING,
        gettext("Attempts"): tries,
    }


def receives(events: Sequence[str]) -> str:
    """Return which event types a webhook gets; of many the first few."""
    if EVERYTHING in events:
        return gettext("All event types")
    named = ", ".join(isolated(printable(each)) for each in events[:MOST_TYPES])
    if len(events) > MOST_TYPES:
        return gettext("{names} and {count} more").format(names=named, count=len(events) - MOST_TYPES)
    return named or gettext("No event types")


def chart_of_day(found: Overview, now: datetime) -> Chart:
    """Return the chart of the last 24 hours, up to `now`."""
    moments = _hours(now)
    names = [date_format(localtime(moment), "H:i") for moment in (*moments, moments[-1] + _HOUR, now)]
    spans = [
        (f"{begin}–{end}", *counts)
        for begin, end, counts in zip(names, names[1:], _by_hour(found, moments), strict=False)
    ]
    return replace(chart(spans), names=(*names[:24:6], names[-1]))


def _hours(now: datetime) -> list[datetime]:
    """Return when the last 24 hours began, the present one included."""
    first = now.replace(minute=0, second=0, microsecond=0) - 23 * _HOUR
    return [first + place * _HOUR for place in range(24)]


def _by_hour(found: Overview | Glance, moments: Sequence[datetime]) -> list[tuple[int, int, int]]:
    hours = {each.at: _counts(each) for each in found.hours}
    return [hours.get(moment, (0, 0, 0)) for moment in moments]


@dataclass(frozen=True, slots=True)
class Row:
    """A webhook of the list, with the chart of its last day."""

    glance: Glance
    chart: Chart
    delivered: int
    retried: int
    failed: int


def rows_of(
    endpoints: Sequence[Endpoint], now: datetime, *, whose: str = "Their", include_ignored: bool = False
) -> list[Row]:
    """Return what a list shows of these webhooks; `whose` servers they are."""
    found = glances(conf.current().DATABASE, endpoints, now, whose=whose, include_ignored=include_ignored)
    moments = _hours(now)
    return [
        Row(each, chart([("", *counts) for counts in _by_hour(each, moments)]), *_counts(each.day))
        for each in found
    ]
