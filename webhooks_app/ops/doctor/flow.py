"""Doctor checks that events, deliveries, jobs and inbound messages are being processed.

Fan-out is the step that creates the deliveries for an event in the outbox. The periodic sweep is a task that
runs every few seconds to find work that no worker has picked up.
"""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from django.db.models import Count, Max, Min

from ...conf import current
from ...core.topic_errors import get_topic_fix
from ...core.untrusted import escape_unprintable
from ...db import transactions
from ...db.locks import SWEEP_LOCK
from ...models import (
    Endpoint,
    EndpointState,
    InboundEvent,
    Job,
    OutboxEntry,
    PipelineLock,
    TopicSubscription,
)
from ...models.endpoint import UNPROVEN
from ...pipeline import publisher
from ...pipeline.fan_out.entries import get_oldest_pending_time
from ..backlog import find_limiting_rate, find_oldest_due
from .database import get_aliases
from .finding import Finding, failed, ok, warning

DELAY_WARNING_THRESHOLD = timedelta(seconds=30)
DELAY_FAILURE_THRESHOLD = timedelta(minutes=5)
# This allows for twelve missed sweeps at the five-second interval.
MAX_SWEEP_AGE = timedelta(seconds=60)
# If a worker dies, its job stalls for a minute before another worker takes over.
MAX_JOB_IDLE_TIME = timedelta(minutes=3)


SWEEP_SUBJECT = "periodic sweep"


def _sends_inline() -> bool:
    """Return whether the emitting process sends events itself, which makes a worker optional."""
    queue = current().QUEUE
    return queue == "inline" or (queue == "celery" and publisher.is_eager())


def _format_worker_hint(queue: str) -> str:
    """Return instructions for starting a worker on the queue."""
    if current().QUEUE != "celery" or publisher.is_eager():
        return "Run 'manage.py webhooks_run'."
    return (
        f"Run 'celery -A yourproject worker -Q {queue}' (-Q is required) and 'celery -A yourproject beat'. "
        "Without Celery, run 'manage.py webhooks_run'."
    )


def _format_delivery_worker_hint() -> str:
    return _format_worker_hint(current().QUEUE_NAME)


def check_outbox() -> Iterator[Finding]:
    """Check how long the oldest outbox entry has been waiting for fan-out."""
    for alias in current().OUTBOX_DATABASES:
        subject = f"outbox {alias}"
        oldest = get_oldest_pending_time(alias)
        age = timedelta(0) if oldest is None else transactions.db_now(alias) - oldest
        message = f"the oldest waiting event was recorded {age.total_seconds():.0f} s ago"
        if oldest is None:
            yield ok(subject, "no events are waiting")
        elif age > DELAY_FAILURE_THRESHOLD:
            yield failed(subject, message, _format_delivery_worker_hint())
        elif age > DELAY_WARNING_THRESHOLD:
            yield warning(subject, message, _format_delivery_worker_hint())
        else:
            yield ok(subject, message)


def check_quarantine() -> Iterator[Finding]:
    """Check for outbox entries that were quarantined after three failed fan-outs."""
    for alias in get_aliases():
        rows = OutboxEntry.objects.using(alias).filter(dispatched_at=None, set_aside_at__isnull=False)
        count = rows.count()
        if count:
            first_event_id = rows.order_by("pk").values_list("event_id", flat=True).first()
            message = f"events quarantined after three failed fan-outs: {count} (first: {first_event_id})"
            fix = (
                "Search the log for the event ID, fix the cause, then retry the outbox entries in the admin."
            )
            yield failed(f"outbox {alias}", message, fix)
        else:
            yield ok(f"outbox {alias}", "no events are quarantined")


def check_overdue_deliveries() -> Iterator[Finding]:
    """Check the most overdue delivery, and report what is delaying it."""
    alias = current().DATABASE
    now = transactions.db_now(alias)
    oldest_due = find_oldest_due(alias, now)
    if oldest_due is None:
        yield ok("deliveries", "no deliveries are overdue")
        return
    due_at, public_id = oldest_due
    message = f"a delivery to {public_id} has been due for {(now - due_at).total_seconds():.0f} s"
    endpoint = Endpoint.objects.using(alias).select_related("state").get(public_id=public_id)
    if now - due_at <= DELAY_WARNING_THRESHOLD:
        yield ok("deliveries", message)
    elif limit_name := find_limiting_rate(alias, endpoint, now):
        yield warning(
            "deliveries", f"{message} because of the {limit_name} rate limit", _RATE_LIMIT_HINTS[limit_name]
        )
    else:
        yield warning(
            "deliveries",
            message,
            f"{_format_delivery_worker_hint()} If workers are already running, the receiver cannot keep up.",
        )


_RATE_LIMIT_HINTS = {
    "webhook": "Increase the webhook's rate_limit if the receiver can handle more requests.",
    "tenant": "Increase TENANT_RATE_LIMIT to allow more requests per tenant.",
    "host": "Increase HOST_RATE_LIMIT if the receiving host can handle more requests.",
    "unproven": "Fix the receiver. This limit applies until a delivery to the webhook succeeds.",
}


def check_sweep(now: datetime | None = None) -> Iterator[Finding]:
    """Check when the periodic sweep last ran. The sweep's Celery task is named `tick`.

    Pass `now` to avoid a query for the database time.
    """
    alias = current().DATABASE
    last_run_timestamp = (
        PipelineLock.objects.using(alias).filter(name=SWEEP_LOCK).values_list("value", flat=True).first()
    )
    message = "no worker has run it yet"
    if last_run_timestamp:
        age = (now or transactions.db_now(alias)) - datetime.fromtimestamp(last_run_timestamp, UTC)
        message = f"a worker last ran it {max(0.0, age.total_seconds()):.0f} s ago"
        if age <= MAX_SWEEP_AGE:
            yield ok(SWEEP_SUBJECT, message)
            return
    if _sends_inline():
        yield ok(SWEEP_SUBJECT, "events are sent on commit; run 'manage.py webhooks_run' for retries")
    else:
        yield failed(SWEEP_SUBJECT, message, _format_delivery_worker_hint())


def check_jobs() -> Iterator[Finding]:
    """Check that jobs are making progress.

    Workers run a part of each job in turn. Recent activity on any job therefore shows that the other jobs
    will get their turn.
    """
    settings = current()
    jobs = Job.objects.using(settings.DATABASE)
    unfinished = jobs.filter(state__in=[Job.State.QUEUED, Job.State.RUNNING])
    summary = unfinished.aggregate(count=Count("pk"), first=Min("created_at"), claimed=Max("claimed_until"))
    if not summary["count"]:
        yield ok("jobs", "no jobs are queued or running")
        return
    activity_times = (summary["first"], summary["claimed"], jobs.aggregate(last=Max("finished_at"))["last"])
    idle_time = transactions.db_now(settings.DATABASE) - max(at for at in activity_times if at is not None)
    idle_seconds = max(0.0, idle_time.total_seconds())
    message = f"{summary['count']} queued or running, with no progress for {idle_seconds:.0f} s"
    fix = _format_worker_hint(settings.BULK_QUEUE_NAME or settings.QUEUE_NAME)
    yield failed("jobs", message, fix) if idle_time > MAX_JOB_IDLE_TIME else ok("jobs", message)


def check_inbound() -> Iterator[Finding]:
    """Check for failed and overdue inbound events, if INBOUND_SECRETS is set."""
    settings = current()
    if not settings.INBOUND_SECRETS:
        return
    now, events = transactions.db_now(settings.DATABASE), InboundEvent.objects.using(settings.DATABASE)
    if count := events.filter(state=InboundEvent.State.FAILED).count():
        fix = 'Fix the handler errors shown in the log, then choose "Process again" in the admin.'
        yield warning("inbound webhooks", f"{count} failed permanently because of handler errors", fix)
    pending_events = events.filter(state=InboundEvent.State.PENDING)
    earliest_due_at = pending_events.aggregate(first=Min("next_at"))["first"]
    if earliest_due_at is None or now - earliest_due_at <= DELAY_WARNING_THRESHOLD:
        yield ok("inbound webhooks", "no events are overdue")
        return
    fix = _format_worker_hint(settings.BULK_QUEUE_NAME or settings.QUEUE_NAME)
    message = (
        f"the oldest due event has waited {(now - earliest_due_at).total_seconds():.0f} s for its handler"
    )
    yield warning(
        "inbound webhooks", message, f"{fix} If workers are already running, your handlers cannot keep up."
    )


def check_topics() -> Iterator[Finding]:
    """Check for subscriptions that have no worker or have an error, if TOPIC_SOURCES is set."""
    settings = current()
    if not settings.TOPIC_SOURCES:
        return
    subscriptions = TopicSubscription.objects.using(settings.DATABASE).filter(enabled=True).order_by("pk")
    overdue_before = transactions.db_now(settings.DATABASE) - DELAY_WARNING_THRESHOLD
    if unclaimed := subscriptions.filter(next_at__lte=overdue_before).first():
        yield failed("topics", f"no worker is reading {unclaimed}", _format_worker_hint(settings.QUEUE_NAME))
    elif broken := subscriptions.exclude(error="").first():
        message = f"{broken} cannot be read: {escape_unprintable(broken.error)}"
        yield warning("topics", message, get_topic_fix(broken.error))
    else:
        yield ok("topics", f"subscriptions being read: {subscriptions.count()}")


def check_endpoints() -> Iterator[Finding]:
    """Report endpoints that were disabled automatically or are throttled because they never succeeded."""
    alias = current().DATABASE
    endpoints = Endpoint.objects.using(alias).filter(deleted_at__isnull=True)
    reasons = (EndpointState.DisabledReason.FAILING, EndpointState.DisabledReason.GONE)
    disabled = endpoints.filter(state__enabled=False, state__disabled_reason__in=reasons)
    count = disabled.count()
    if count:
        first_public_id = disabled.order_by("pk").values_list("public_id", flat=True).first()
        message = f"{count} of {endpoints.count()} disabled after failures, including {first_public_id}"
        yield warning(
            "webhooks",
            message,
            "Ask the owners to fix their receivers, then enable the webhooks and recover missed events.",
        )
    else:
        yield ok("webhooks", f"0 of {endpoints.count()} disabled after failures")
    unproven = endpoints.filter(state__in=EndpointState.objects.using(alias).filter(UNPROVEN, enabled=True))
    if first_public_id := unproven.order_by("pk").values_list("public_id", flat=True).first():
        message = f"{unproven.count()} failing without ever having succeeded, including {first_public_id}"
        yield ok("webhooks", f"{message}; UNPROVEN_RATE_LIMIT applies")
