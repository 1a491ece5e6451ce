"""Doctor checks for stalled and overdue deliveries."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from django.utils.timezone import localtime

from ...conf import current
from ...db import transactions
from ...db.rejected_writes import find_rejection
from ...models import Endpoint
from ...pipeline.scheduling.limits import name_host_setting
from ..old_snapshots import add_snapshot_advice
from ..undelivered.backlog import find_oldest_due
from ..undelivered.rate_limits import find_limiting_rate
from ..undelivered.stalls import MAX_STALLS, Stall, check_owner, find_stalls
from .database import REJECTED_WRITES_FIX
from .finding import AffectedEndpoint, Finding, Level, ok, warning
from .flow import DELAY_WARNING_THRESHOLD, format_worker_hint

SUBJECT: Final = "deliveries"
MAX_LISTED_CAUSES: Final = 3

_RATE_LIMIT_HINTS: Final = {
    "webhook": "Increase the endpoint's rate_limit if the receiver can handle more requests.",
    "tenant": "Increase the tenant's own rate or, if it has none, TENANT_RATE_LIMIT.",
    "host": "Increase {host_setting} if the host can handle more requests. Discord's limit is fixed.",
    "unproven": "Fix the receiver. This limit applies until a delivery to the endpoint succeeds.",
}


def check_deliveries() -> Iterator[Finding]:
    """Fail if deliveries are stalled. Otherwise, report the most overdue delivery and what is delaying it."""
    yield next(check_stalls(), None) or _check_overdue()


def check_stalls() -> Iterator[Finding]:
    """Yield a finding if any endpoint is stalled."""
    now = transactions.db_now()
    if stalls := find_stalls(now):
        yield describe_stalls(stalls, now)


def describe_stalls(stalls: Sequence[Stall], now: datetime) -> Finding:
    """Return the finding for some stalls, which must be ordered longest first."""
    if rejection := find_rejection():
        error = f"the database rejects writes ({rejection})"
        stalls = [replace(stall, error=stall.error or error) for stall in stalls]
    first = stalls[0]
    more = "at least " if len(stalls) >= MAX_STALLS else ""
    names = first.endpoint.public_id + (f" and {more}{len(stalls) - 1:,} more" if stalls[1:] else "")
    causes = [cause for cause, _ in Counter(map(_format_cause, stalls)).most_common(MAX_LISTED_CAUSES)]
    minutes = (now - first.since).total_seconds() // 60
    message = f"no progress for {minutes:.0f} min at {names}, because {'; '.join(causes)}"
    fixes = ["Search the workers' log for the error. The receivers do not need to change anything."]
    if rejection:
        fixes.insert(0, REJECTED_WRITES_FIX)
    if not all(stall.error for stall in stalls):
        fix = f"Restart a worker that is stuck, or start one. {format_worker_hint(current().QUEUE_NAME)}"
        fixes.append(add_snapshot_advice(fix, current().DATABASE, now))
    # The newest stalls come first, because an earlier alert has already listed the others.
    endpoints = [_describe_endpoint(stall) for stall in reversed(stalls)]
    # The finding dates from the newest stall, so that alerts can tell whether they have reported it.
    return Finding(Level.FAILED, SUBJECT, message, " ".join(fixes), stalls[-1].since, endpoints)


def _describe_endpoint(stall: Stall) -> AffectedEndpoint:
    since = f"{localtime(stall.since):%Y-%m-%d %H:%M %z}"
    return AffectedEndpoint(
        stall.endpoint.pk, f"{stall.endpoint.public_id} since {since}: {_format_cause(stall)}."
    )


def _format_cause(stall: Stall) -> str:
    return stall.error or "no worker attempts the deliveries, for an unknown reason"


def _check_overdue() -> Finding:
    now = transactions.db_now()
    oldest_due = find_oldest_due(now)
    if oldest_due is None:
        return ok(SUBJECT, "no deliveries are overdue")
    due_at, public_id = oldest_due
    message = f"a delivery to {public_id} has been due for {(now - due_at).total_seconds():.0f} s"
    if now - due_at <= DELAY_WARNING_THRESHOLD:
        return ok(SUBJECT, message)
    endpoint = Endpoint.objects.select_related("state").get(public_id=public_id)
    if error := check_owner(endpoint).error:
        fix = "Search the workers' log for the error, and fix the class or its data. No event is lost."
        return warning(SUBJECT, f"{message} because {error}", fix)
    if limit_name := find_limiting_rate(endpoint, now):
        fix = _RATE_LIMIT_HINTS[limit_name].format(host_setting=name_host_setting(endpoint.url))
        return warning(SUBJECT, f"{message} because of the {limit_name} rate limit", fix)
    hint = format_worker_hint(current().QUEUE_NAME)
    fix = f"{hint} If workers are already running, check their log and the receiver's speed."
    return warning(SUBJECT, message, add_snapshot_advice(fix, current().DATABASE, now))
