"""Run the delivery pipeline in the calling thread, for development, tests and small scripts."""

import threading
import time
from collections.abc import Collection

from ..conf import current, require_valid
from ..db.outbox import skip_if_unavailable
from ..db.sending_pause import find_pause_start
from ..db.tenancy import has_tenancy_backend
from ..db.transactions import db_now
from ..destinations.base import run_steps
from ..inbound.processing import process_due
from ..pipeline import publisher
from ..pipeline.fan_out.batch import fan_out_batch, fan_out_operational
from ..pipeline.lease.claim import claim_deliveries
from ..pipeline.master_keys import may_take_work
from ..pipeline.reporting import announce, listener_calls
from ..pipeline.reporting.operational_events import resolve_partners
from ..pipeline.scheduling.admission import Capacity
from ..pipeline.scheduling.scheduler_state import clear_backoffs
from ..pipeline.sending.in_flight import prepare_sending
from ..pipeline.sending.send import ConfigCache, post
from ..pipeline.work import Lease
from ..scrubbing import protect_error_reports
from . import jobs

REQUEST_SLOTS = 1_000
# A lease's requests are sent one after another. After this time, each checks for a pause of all sending.
PAUSE_CHECK_SECONDS = 3.0


class InlineQueue:
    """Does the work immediately in the calling thread, for development and tests."""

    is_synchronous = True

    def __init__(self) -> None:
        self._waiting: dict[str, None] = {}
        self._busy = threading.RLock()
        self._is_running = False

    def publish(self, task: str) -> None:
        """Run the task, and then any tasks that were published while it ran."""
        require_valid()
        with self._busy:
            self._waiting[task] = None
            if self._is_running:
                return
            self._is_running = True
            try:
                while self._waiting:
                    first = next(iter(self._waiting))
                    del self._waiting[first]
                    run_jobs() if first == publisher.RUN_JOBS else run()
            finally:
                self._is_running = False


def run() -> int:
    """Fan out events and send due deliveries until none are left. Return the number of attempts."""
    protect_error_reports()
    if not may_take_work():
        return 0
    fan_out()
    attempts = deliver()
    while fan_out():  # Finished deliveries can create operational events, even without an attempt.
        attempts += deliver()
    return attempts


def fan_out() -> int:
    """Fan out all pending events and return their number."""
    alias, events = current().DATABASE, 0
    clear_backoffs()  # No loop comes back later for postponed work.
    if has_tenancy_backend():
        resolve_partners()
    for source in (*current().OUTBOX_DATABASES, None):
        with skip_if_unavailable(source or alias):
            while True:
                result = fan_out_operational(alias) if source is None else fan_out_batch(alias, source)
                events += result.events
                if not result.has_more:
                    break
    listener_calls.make_calls()
    return events


def deliver(endpoint_ids: Collection[int] | None = None) -> int:
    """Send all due deliveries, optionally only to `endpoint_ids`. Return the number of recorded attempts."""
    configs = ConfigCache()
    attempts = 0
    while True:
        lease = claim_deliveries(
            current().DATABASE, Capacity(REQUEST_SLOTS, REQUEST_SLOTS), db_now(), endpoint_ids
        )
        announce.report_lease(lease)
        if lease.groups or lease.lost:
            attempts += _send(lease, configs)
        elif not lease.has_more:
            return attempts


def _send(lease: Lease, configs: ConfigCache) -> int:
    alias = current().DATABASE
    in_flight = prepare_sending(alias, lease, configs)

    def is_paused() -> bool:
        return time.monotonic() - in_flight.sent_at > PAUSE_CHECK_SECONDS and find_pause_start() is not None

    for steps in in_flight.iter_send_steps(is_paused):
        run_steps(steps, post)
    return len(in_flight.record(alias).attempts)


def run_jobs() -> None:
    """Run all pending jobs, and the handlers of all due inbound events."""
    while jobs.run_jobs():
        pass
    if current().INBOUND_SECRETS:
        process_due()
