"""Erasing, listing, recovering, withdrawing and pruning in a large database, beside live traffic."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from django.conf import settings
from django.contrib.auth.models import User
from django.db import connection
from django.db.models import QuerySet
from django.test import Client, override_settings
from django.urls import reverse
from django.utils import timezone

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import emit_now
from bench.history import LARGEST_TENANT, RARE_TYPE, SPAN, History, fill
from bench.results import Result, at_most
from bench.stage import BenchError, Stage
from bench.stopwatch import Stopwatch
from bench.urls import CUSTOMER
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.jobs.job import ACTIVE_STATES
from webhooks_app.actions.jobs.recover_all import preview_recovery
from webhooks_app.actions.jobs.runner import run_until_finished
from webhooks_app.actions.jobs.withdraw import Selection, preview_withdrawal, start_withdrawal
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import Delivery, Endpoint, Event, Job, OutboxEntry
from webhooks_app.tenants import remove_tenant

# An operation returns a function that verifies its result, and that is not timed.
type Verify = Callable[[], None]

MAX_TENANTS: Final = 5_000
MIN_EVENTS_PER_TENANT: Final = 200
MAX_OPERATION_SECONDS: Final = 300
MAX_PRUNING_SECONDS: Final = 300
REMOVED_TENANT: Final = "tenant-1"
LIVE_TENANT: Final = "live"
LIVE_INTERVAL_SECONDS: Final = 0.2
OPERATOR: Final = operator("command", "bench")
HOUR: Final = timedelta(hours=1)


def operate_on_long_history(run: Run) -> Iterator[Result]:
    """Measure each operation once. An error or a timeout is a figure, so that older revisions can run."""
    events = run.events or run.size(5_000_000, 50_000)
    tenants = max(2, min(MAX_TENANTS, events // MIN_EVENTS_PER_TENANT))
    # Nothing is past its retention period until the last operation shortens it.
    os.environ["BENCH_RETENTION_DAYS"] = str(SPAN.days + 1)
    with run.stage() as stage, _keep_for(SPAN.days + 1):
        started_at = time.monotonic()
        history = fill(events, tenants, stage.receiver.endpoint("history"))
        metrics = {"events": events, "tenants": tenants, "fill_s": round(time.monotonic() - started_at, 1)}
        run.servers.checkpoint()
        run.pause()
        filling.add_endpoints([(LIVE_TENANT, stage.receiver.endpoint("fast"))])
        stage.start_worker()
        with _emit_live_events(stage):
            yield from _measure_operations(history)
        live = stage.receiver.stats("fast")
    yield Result("long_history", metrics | {f"live_{name}": live[name] for name in ("p50_ms", "p95_ms")})


def _measure_operations(history: History) -> Iterator[Result]:
    key = create_api_key(OPERATOR, scope="platform", permissions=PERMISSIONS, name="bench").key
    api = Client(headers={"authorization": f"Bearer {key}", "host": "localhost"})
    portal = Client(headers={"host": "localhost"})
    portal.force_login(User.objects.create_user(CUSTOMER))
    # The first requests load modules and templates.
    api.get("/v1/jobs")
    portal.get(reverse("webhooks_portal:security"))
    operations: dict[str, Callable[[History, Stopwatch], Verify]] = {
        "remove_tenant": _remove_small_tenant,
        "erase_subject": _erase_subject,
        "list_events": partial(_list_last_hour, api, "events"),
        "list_deliveries": partial(_list_last_hour, api, "deliveries"),
        "recover_month": partial(_recover_month, portal),
        "withdraw": _withdraw_two_hours,
        "preview_recovery": _preview_recovery,
        "prune": _prune_day,
    }
    targets = (at_most("longest_request_s", 2), at_most("failed", 0), at_most("timed_out", 0))
    for name, operation in operations.items():
        watch = Stopwatch(name, MAX_PRUNING_SECONDS if name == "prune" else MAX_OPERATION_SECONDS)
        metrics = watch.measure(partial(operation, history, watch))
        # An unfinished job would slow down the next operation.
        unfinished = Job.objects.filter(state__in=ACTIVE_STATES)
        unfinished.update(state=Job.State.CANCELLED, finished_at=timezone.now(), claimed_until=None)
        yield Result(f"long_history_{name}", metrics, targets)


def _remove_small_tenant(history: History, watch: Stopwatch) -> Verify:
    with watch.request():
        job = remove_tenant(REMOVED_TENANT).job
    _finish(job)

    def verify() -> None:
        _expect(
            "remaining endpoints",
            Endpoint.objects.filter(tenant_id=REMOVED_TENANT, deleted_at=None).count(),
            0,
        )
        _verify_erased(Event.objects.filter(tenant_id=REMOVED_TENANT))

    return verify


def _erase_subject(history: History, watch: Stopwatch) -> Verify:
    subject = "customer-1"
    with watch.request():
        job = erase(OPERATOR, tenant_id=LARGEST_TENANT, subject=subject)
    _finish(job)
    return partial(_verify_erased, Event.objects.filter(tenant_id=LARGEST_TENANT, subject=subject))


def _verify_erased(events: QuerySet[Event]) -> None:
    # A generated event has the same key as its outbox entry.
    keys = list(events.values_list("pk", flat=True))
    _expect("any events", bool(keys), True)
    _expect("remaining payloads", OutboxEntry.objects.filter(pk__in=keys).count(), 0)


def _list_last_hour(api: Client, noun: str, history: History, watch: Stopwatch) -> Verify:
    since = history.end - HOUR
    query = {"since": since.isoformat(), "limit": "100"}
    rows: list[dict[str, str]] = []
    while True:
        with watch.request():
            response = api.get(f"/v1/{noun}", query)
        _expect("status", response.status_code, 200)
        page = response.json()
        rows += page["data"]
        if page["next_cursor"] is None:
            break
        query["cursor"] = page["next_cursor"]

    def verify() -> None:
        column = "occurred_at" if noun == "events" else "recorded_at"
        events = _select_generated(history, since, history.end).filter(**{f"{column}__gte": since})
        events = events.exclude(tenant_id=REMOVED_TENANT)
        _expect("repeated rows", len(rows) - len({row["id"] for row in rows}), 0)
        listed = {row["id" if noun == "events" else "event_id"] for row in rows}
        _expect("missing rows", len(set(events.values_list("public_id", flat=True)) - listed), 0)

    return verify


def _recover_month(portal: Client, history: History, watch: Stopwatch) -> Verify:
    since = history.end - timedelta(days=30)
    endpoint = Endpoint.objects.get(tenant_id=LARGEST_TENANT)
    expected = _select_failed(since).filter(endpoint=endpoint).count()
    path = reverse("webhooks_portal:recover", args=[endpoint.public_id])
    with watch.request():
        _expect("the page's status", portal.get(path).status_code, 200)
    with watch.request():
        response = portal.post(path, {"since": since.isoformat(), "expected": expected})
    if response.status_code == 200:  # The count is a lower bound, so the portal asks for a confirmation.
        with watch.request():
            response = portal.post(path, {"since": since.isoformat(), "confirmed": 1})
    _expect("the button's status", response.status_code, 302)
    job = _finish(Job.objects.filter(kind=Job.Kind.RECOVER).latest("pk"))
    return partial(_expect, "queued events", job.done, expected)


def _withdraw_two_hours(history: History, watch: Stopwatch) -> Verify:
    since = history.end - 5 * HOUR
    until = since + 2 * HOUR
    selection = Selection([RARE_TYPE], since, until)
    with watch.request():
        preview = preview_withdrawal(OPERATOR, selection)
    with watch.request():
        job = start_withdrawal(OPERATOR, selection)
    _finish(job)

    def verify() -> None:
        events = _select_generated(history, since, until).filter(
            type=RARE_TYPE, occurred_at__gte=since, occurred_at__lt=until, erased_at=None
        )
        _expect("counted events", preview.events, events.count())
        _expect("events that were not withdrawn", events.filter(cancelled_at=None).count(), 0)

    return verify


def _preview_recovery(history: History, watch: Stopwatch) -> Verify:
    since = history.end - 2 * HOUR
    with watch.request():
        preview = preview_recovery(OPERATOR, since=since, enable=False)
    return lambda: _expect("counted deliveries", preview.deliveries, _select_failed(since).count())


def _prune_day(history: History, watch: Stopwatch) -> Verify:
    """Prune the oldest day. Each batch counts as a request."""
    batch_started_at = time.monotonic()

    def record_batch(counts: object) -> None:
        nonlocal batch_started_at
        now = time.monotonic()
        watch.record_request(now - batch_started_at)
        batch_started_at = now

    with _keep_for(SPAN.days - 1):
        prune(now=history.end, on_progress=record_batch)

    def verify() -> None:
        last_key = history.find_key(history.end - SPAN + timedelta(days=1))
        for model in (OutboxEntry, Event, Delivery):
            _expect(f"old rows of {model.__name__}", model.objects.filter(pk__lt=last_key - 1).count(), 0)

    return verify


def _select_generated(history: History, since: datetime, until: datetime) -> QuerySet[Event]:
    """Return generated events, including all that occurred or were recorded in a period."""
    last_key = history.find_key(min(until + 2 * HOUR, history.end))
    return Event.objects.filter(pk__range=(history.find_key(since - HOUR), last_key))


def _select_failed(since: datetime) -> QuerySet[Delivery]:
    return Delivery.objects.filter(
        state="exhausted",
        first_delivered_at=None,
        finished_at__gte=since,
        occurred_at__gte=since,
        event__erased_at=None,
        endpoint__deleted_at=None,
    )


def _finish(job: Job) -> Job:
    """Run a job as a command does. The worker can take some of its batches."""
    job = run_until_finished(job)
    _expect("the job's result", (job.state, job.error), (Job.State.SUCCEEDED, ""))
    return job


def _expect(description: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise BenchError(f"Expected {expected} for {description}, but got {actual}.")


def _keep_for(days: int) -> override_settings:
    return override_settings(WEBHOOKS={**settings.WEBHOOKS, "RETENTION_DAYS": days})


@contextmanager
def _emit_live_events(stage: Stage) -> Iterator[None]:
    """Emit during the block, and then wait until everything has been delivered."""
    stopped = threading.Event()

    def emit_until_stopped() -> None:
        while not stopped.wait(LIVE_INTERVAL_SECONDS):
            emit_now(LIVE_TENANT)
        connection.close()

    thread = threading.Thread(target=emit_until_stopped, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
    stage.wait(stage.is_idle, progress=stage.receiver.count)
