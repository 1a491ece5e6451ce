"""Run a cell with a real worker that has the default limits."""

import re
import time
from contextlib import nullcontext
from pathlib import Path
from typing import NamedTuple

from django.db import transaction
from django.utils import timezone

from scripts.servers.processes import wait_until
from tests.e2e.run_command import run_command
from tests.e2e.settings import ALIAS
from tests.support.cpu_quota import quarter_of_a_core
from webhooks_app import emit_many
from webhooks_app.models import EndpointState

from .cells import EVENTS_PER_BATCH
from .receiver import SLOW_SECONDS

DOMAIN = "customer.test"
# A backlog must advance in each period. Only the first periods are observed, unless it must drain.
PERIOD_SECONDS = 10
PERIODS = 3
MAX_PERIODS = 60
# No hanging request times out while its cell is observed.
HANGING_SECONDS = 300
OTHER_TENANT = "other"
OTHER_EVENT_BYTES = (1_000, 20_000, 250_000)
OTHER_EVENTS_PER_SIZE = 5


class Outcome(NamedTuple):
    """What the receiver, the attempts and the operating system show.

    Attributes:
        idle_periods: The periods in which nothing arrived although events were waiting.
        held: The sizes of the other tenant's events that hanging requests have held up.
    """

    arrived: int
    events: int
    seconds: int
    idle_periods: int
    attempts: int
    failures: dict[str, int]
    duplicates: int
    peak_mib: int
    hanging: int
    held: list[int]


def run_cell(cell, stage, receiver, *, drains):
    """Queue the backlog, start the worker and observe it."""
    stage.choice.constants.clear()
    _add_endpoints(cell, stage, receiver.port)
    events = _queue_backlog(cell)
    worker = run_command(stage) if cell.worker == "run" else stage.worker()
    if cell.worker == "celery":
        stage.tick(5)
    pids = [worker.pid, *worker.children]
    started = time.monotonic()
    held = []
    idle_periods = 0
    with quarter_of_a_core(pids) if cell.cpu == "quarter" else nullcontext():
        if cell.receiver == "hanging":
            _wait_for_last_request(stage, receiver)
            held = _find_held_sizes(receiver)
        else:
            idle_periods = _observe(stage, receiver, len(events), MAX_PERIODS if drains else PERIODS)
    attempts = dict(
        stage.rows("SELECT concat(error, '/', detail), count(*) FROM webhooks_app_attempt GROUP BY 1")
    )
    arrivals = [receiver.arrivals[event_id] for event_id in events]
    return Outcome(
        arrived=sum(map(bool, arrivals)),
        events=len(events),
        seconds=round(time.monotonic() - started),
        idle_periods=idle_periods,
        attempts=sum(attempts.values()),
        failures={error: count for error, count in attempts.items() if not error.startswith("/")},
        duplicates=sum(count > 1 for count in arrivals),
        peak_mib=max(map(_read_peak_mib, pids)),
        hanging=receiver.hanging,
        held=held,
    )


def _add_endpoints(cell, stage, port):
    """Add endpoints whose receivers have been healthy at their full concurrency."""
    options = {"policy_overrides": {"total_timeout": HANGING_SECONDS} if cell.receiver == "hanging" else {}}
    if cell.sends_batches:
        options["batch"] = {"max_events": EVENTS_PER_BATCH, "max_seconds": 1}
    for number in range(cell.endpoints):
        stage.endpoint(
            tenant=f"t{number}", url=f"https://t{number}.{DOMAIN}:{port}/{cell.receiver}", **options
        )
    stage.endpoint(
        tenant=OTHER_TENANT, url=f"https://{OTHER_TENANT}.{DOMAIN}:{port}/quick", policy_overrides={}
    )
    latency_ms = 1000 * SLOW_SECONDS if cell.receiver == "slow" else 100
    EndpointState.objects.using(ALIAS).update(
        window=100, latency_ms=latency_ms, last_success_at=timezone.now()
    )


def _emit(tenant, size, count):
    items = [{"type": "order.paid", "data": {"text": "x" * size}, "tenant": tenant}] * count
    with transaction.atomic(using=ALIAS):
        return [event.id for event in emit_many(items)]


def _queue_backlog(cell):
    """Emit the events, and return their IDs. They compress well, so a worker must go by their full size."""
    return [
        event_id
        for number in range(cell.endpoints)
        for event_id in _emit(f"t{number}", cell.event_bytes, cell.events_per_endpoint)
    ]


def _observe(stage, receiver, event_count, periods):
    """Wait until the backlog has drained or the periods have passed. Return the number of idle ones."""
    idle_periods = 0
    for _ in range(periods):
        before = len(receiver.arrivals)
        for _ in range(2 * PERIOD_SECONDS):
            time.sleep(0.5)
            if len(receiver.arrivals) == event_count and not stage.open():
                return idle_periods
        idle_periods += len(receiver.arrivals) == before < event_count
    return idle_periods


def _wait_for_last_request(stage, receiver):
    """Wait until the worker starts no further requests, but not until the first ones time out."""
    stage.until(lambda: receiver.hanging, "the first request")
    for _ in range(HANGING_SECONDS // 10):
        before = receiver.hanging
        time.sleep(5)
        if receiver.hanging == before:
            return


def _find_held_sizes(receiver):
    """Emit events for the other tenant, and return the sizes of those that do not arrive in time."""
    sizes = {
        event_id: size
        for size in OTHER_EVENT_BYTES
        for event_id in _emit(OTHER_TENANT, size, OTHER_EVENTS_PER_SIZE)
    }
    wait_until(lambda: all(map(receiver.arrivals.get, sizes)), seconds=2 * PERIOD_SECONDS, every=0.1)
    return [size for event_id, size in sizes.items() if event_id not in receiver.arrivals]


def _read_peak_mib(pid):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) // 1024
