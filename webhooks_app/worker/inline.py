"""The path without threads: every step in the caller's, one after another. For tests and small scripts."""

from collections.abc import Callable, Collection

from django.utils.module_loading import import_string

from ..conf import current
from ..db.transactions import db_now
from ..destinations.base import carry_out
from ..pipeline import announce, backoff, listeners
from ..pipeline.admission import Room
from ..pipeline.fan_out.batch import fan_out_batch, fan_out_own
from ..pipeline.in_flight import begin
from ..pipeline.lease.claim import claim_deliveries
from ..pipeline.operational_events import resolve_partners
from ..pipeline.send import Configs, post
from ..pipeline.work import Lease

ROOM = 1_000
# By their names, as tasks are sent: both lie above the path.
JOBS = "webhooks_app.worker.jobs.run_jobs"
INBOUND = "webhooks_app.inbound.processing.process_due"


def run() -> int:
    """Fan out what waits and send what is due, until nothing is left; return how many attempts there were."""
    fan_out()
    attempts = deliver()
    while fan_out():  # deliveries that end make events of our own, with or without an attempt
        attempts += deliver()
    return attempts


def fan_out() -> int:
    """Fan out everything that waits; return how many events that were."""
    alias, events = current().DATABASE, 0
    backoff.clear_all()  # No loop comes back later for postponed work.
    if current().TENANCY is not None:
        resolve_partners(alias)
    for source in (*current().OUTBOX_DATABASES, None):
        while True:
            done = fan_out_own(alias) if source is None else fan_out_batch(alias, source)
            events += done.events
            if not done.more:
                break
    listeners.run_waiting()
    return events


def deliver(endpoint_ids: Collection[int] | None = None) -> int:
    """Send everything that is due, at these endpoints or at all; return how many attempts were recorded."""
    alias, configs, attempts = current().DATABASE, Configs(), 0
    while True:
        claim = claim_deliveries(alias, Room(ROOM, ROOM), db_now(alias), endpoint_ids)
        announce.leased(claim)
        if claim.units or claim.lost:
            attempts += _send(alias, claim, configs)
        elif not claim.more:
            return attempts


def _send(alias: str, claim: Lease, configs: Configs) -> int:
    sending = begin(alias, claim, configs)
    for steps in sending.works(configs, lambda: False):
        carry_out(steps, post)
    return len(sending.record(alias).attempts)


def run_jobs() -> None:
    """Do every job that is open, and call the handlers of what providers have sent."""
    work: Callable[[], bool] = import_string(JOBS)
    while work():
        pass
    if current().INBOUND_SECRETS:
        import_string(INBOUND)()
