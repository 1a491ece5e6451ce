"""Make a manual attempt: claim, send and record one delivery in the calling thread.

Pauses, circuit breakers and concurrency limits do not apply. A failed attempt does not change the delivery's
retry schedule or final state.
"""

import time
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.db import InterfaceError, OperationalError

from ... import conf
from ...db.transactions import Tx, close_if_broken, run_transaction
from ...destinations.base import run_steps
from ...runtime.ids import new_lease_token
from .. import publisher
from ..lease.candidates import claim_one
from ..lease.claim import LEASE_MARGIN, read_endpoints
from ..record.endpoints import Recorded
from ..scheduling.states import lock_states
from ..work import Lease
from .in_flight import InFlight, ResultsNotRecordedError, prepare_sending
from .send import ConfigCache, post

RECORD_RETRY_SECONDS = 0.2
# The timeout of a manual attempt is capped, because a web server thread waits for the response. The cap
# equals the default of `max_total_timeout`, the longest timeout that a policy may set. It therefore matters
# only in projects that have increased `max_total_timeout`.
MAX_MANUAL_TIMEOUT_SECONDS = 60.0


class InFlightError(Exception):
    """The delivery is already being sent."""


class GoneError(Exception):
    """The delivery or its endpoint has been deleted."""


@dataclass(frozen=True, slots=True)
class ManualResult:
    """The attempt's ID and the delivery's state.

    `attempt_id` is None if no attempt was made because the event's body is temporarily unavailable.
    """

    attempt_id: UUID | None
    state: str


def send_now(delivery_id: int) -> ManualResult:
    """Make one attempt of a pending or finished delivery. Call this outside a transaction.

    The call waits for the policy's total timeout, but at most `MAX_MANUAL_TIMEOUT_SECONDS`.

    Raises:
        InFlightError: the delivery is already being sent.
        GoneError: the delivery or its endpoint has been deleted.
        ResultsNotRecordedError, DatabaseError: the request was sent, but its result could not be recorded
            before the lease expired.
    """
    alias = conf.current().DATABASE
    lease = run_transaction(alias, lambda tx: _claim_delivery(tx, delivery_id))
    (delivery,) = lease.deliveries
    in_flight = prepare_sending(alias, lease, ConfigCache())
    if config := in_flight.configs.get(delivery.endpoint_id):
        in_flight.configs[delivery.endpoint_id] = config.with_max_timeout(MAX_MANUAL_TIMEOUT_SECONDS)
    for steps in in_flight.iter_send_steps(lambda: False):
        run_steps(steps, post)
    recorded = _record(in_flight)
    if recorded.has_more or recorded.has_operational_events:
        publisher.wake()
    if not recorded.attempts:
        return ManualResult(None, delivery.state)
    return ManualResult(UUID(int=lease.attempt_id(delivery)), str(recorded.attempts[0].outcome.state))


def _record(in_flight: InFlight) -> Recorded:
    """Record the result, and retry until the lease expires, because the request has already been sent."""
    alias = conf.current().DATABASE
    while True:
        try:
            return in_flight.record(alias)
        except (ResultsNotRecordedError, OperationalError, InterfaceError) as error:
            if not isinstance(error, ResultsNotRecordedError):
                close_if_broken(alias, error)
            if in_flight.lease.seconds_left(time.monotonic()) <= RECORD_RETRY_SECONDS:
                raise
        time.sleep(RECORD_RETRY_SECONDS)


def _claim_delivery(tx: Tx, delivery_id: int) -> Lease:
    tx.execute("SELECT endpoint_id FROM webhooks_app_delivery WHERE id = %(id)s", {"id": delivery_id})
    row: tuple[Any, ...] | None = tx.fetchone()
    if row is None:
        raise GoneError
    (endpoint_id,) = row
    states = lock_states(tx, [endpoint_id])
    endpoints, now = read_endpoints(states), states.now
    if not endpoints or endpoints[0].deleted:
        raise GoneError
    token, endpoint = (
        new_lease_token(),
        replace(endpoints[0], policy=endpoints[0].policy.with_max_timeout(MAX_MANUAL_TIMEOUT_SECONDS)),
    )
    until = now + LEASE_MARGIN + timedelta(seconds=endpoint.policy.total_timeout)
    delivery = claim_one(tx, delivery_id, endpoint, token=token, until=until, now=now)
    if delivery is None:
        raise InFlightError
    endpoint.state.claims = {**(endpoint.state.claims or {}), token.hex: (until.timestamp(), 1)}
    # If this process dies, a worker must notice that the claim has expired.
    endpoint.state.next_at = min(endpoint.state.next_at or until, until)
    states.save()
    return Lease(
        token=token,
        claimed_at=now,
        until=until,
        monotonic_start=time.monotonic(),
        groups=((delivery,),),
        endpoints={endpoint.endpoint_id: endpoint},
    )
