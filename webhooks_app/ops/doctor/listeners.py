"""Doctor checks that `on_event` listeners keep up with the events."""

from collections.abc import Iterator
from datetime import datetime
from typing import Final

from django.db.models import Count, QuerySet

from ...conf import current
from ...core.monitoring.progress import STALL_PERIOD
from ...db.transactions import db_now
from ...models import ListenerCall
from ...pipeline.reporting.listener_calls import MAX_ATTEMPTS, build_abandoned_filter
from ...pipeline.reporting.listeners import list_listener_names
from .finding import Finding, Level, failed, ok, warning
from .flow import DELAY_WARNING_THRESHOLD, format_worker_hint

SUBJECT: Final = "listeners"
ABANDONED_SUBJECT: Final = "interrupted listeners"
MAX_COUNTED_CALLS: Final = 100_000
_UNKNOWN_LISTENER_FIX: Final = (
    "This process has no such listener. Import its module in AppConfig.ready(). If you have renamed or "
    "removed it, update or delete its ListenerCall rows."
)
_ABANDONED_FIX: Final = (
    "The listener hangs or ends its worker. Check its timeouts and the worker's memory limit. To repeat the "
    "calls, set attempts to 0 in their ListenerCall rows. To dismiss them, delete the rows."
)


def check_calls() -> Iterator[Finding]:
    """Check the stored calls, even those whose listener is no longer registered."""
    now = db_now()
    is_abandoned = build_abandoned_filter(now)
    calls = ListenerCall.objects.order_by("pk")
    yield from _check_waiting_calls(calls.exclude(is_abandoned), now)
    oldest_calls = ListenerCall.objects.filter(pk__in=calls.values("pk")[:MAX_COUNTED_CALLS])
    groups = oldest_calls.filter(is_abandoned).values_list("listener").order_by("listener")
    if counts := dict(groups.annotate(count=Count("pk"))):
        listed = "; ".join(f"{count:,} of {name}" for name, count in counts.items())
        message = f"calls were interrupted {MAX_ATTEMPTS} times, and are not repeated ({listed})"
        # A failure would also fail the deployment that fixes the listener.
        yield Finding(Level.WARNING, ABANDONED_SUBJECT, message, _ABANDONED_FIX, cases=list(counts))


def _check_waiting_calls(calls: QuerySet[ListenerCall], now: datetime) -> Iterator[Finding]:
    settings = current()
    names = list_listener_names()
    oldest = calls.first()
    if oldest is None:
        if names:
            yield ok(SUBJECT, "no calls are waiting")
        return
    age = now - oldest.created_at
    count = calls[:MAX_COUNTED_CALLS].count()
    message = (
        f"waiting calls: {'at least ' if count == MAX_COUNTED_CALLS else ''}{count:,}; "
        f"the oldest, of {oldest.listener}, has waited {age.total_seconds():.0f} s"
    )
    if age <= DELAY_WARNING_THRESHOLD:
        yield ok(SUBJECT, message)
        return
    fix = _UNKNOWN_LISTENER_FIX
    if oldest.listener in names:
        fix = (
            f"{format_worker_hint(settings.QUEUE_NAME)} If workers are already running, they lack the "
            "listener, or a listener hangs or is too slow."
        )
    if age >= STALL_PERIOD:
        # While workers reduce a backlog, its oldest call changes, but it remains one case.
        yield failed(SUBJECT, message, fix, since=oldest.created_at, cases=["backlog"])
    else:
        yield warning(SUBJECT, message, fix)


def check_listeners() -> Iterator[Finding]:
    """Check the waiting calls for alerts and metrics, without a query in a project that has no listeners."""
    if list_listener_names():
        yield from check_calls()
