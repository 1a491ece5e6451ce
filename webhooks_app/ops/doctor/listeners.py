"""Doctor checks that `on_event` listeners keep up with the events."""

from collections.abc import Iterator
from typing import Final

from ...conf import current
from ...core.monitoring.progress import STALL_PERIOD
from ...db.transactions import db_now
from ...models import ListenerCall
from ...pipeline.reporting.listeners import list_listener_names
from .finding import Finding, failed, ok, warning
from .flow import DELAY_WARNING_THRESHOLD, format_worker_hint

SUBJECT: Final = "listeners"
MAX_COUNTED_CALLS: Final = 100_000
_UNKNOWN_LISTENER_FIX: Final = (
    "This process has no such listener. Import its module in AppConfig.ready(). If you have renamed or "
    "removed it, update or delete its ListenerCall rows."
)


def check_calls() -> Iterator[Finding]:
    """Check how long the oldest call has waited, even if its listener is no longer registered."""
    settings = current()
    names = list_listener_names()
    calls = ListenerCall.objects.order_by("pk")
    oldest = calls.first()
    if oldest is None:
        if names:
            yield ok(SUBJECT, "no calls are waiting")
        return
    age = db_now() - oldest.created_at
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
