"""Record the offers of a pull endpoint as attempts: acknowledgments succeed, and timeouts fail.

An offer's timeout is recorded by the next pull that reaches its delivery. A consumer that has stopped
therefore uses up no attempts.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from random import random
from typing import Final
from uuid import UUID

from ...conf import current
from ...core.ids import delivery_id
from ...core.pull import NOT_ACKNOWLEDGED
from ...core.states import AttemptResult
from ...db.transactions import Tx
from ...destinations.base import SentRequest
from ...destinations.config import load_configs
from ...runtime.ids import new_lease_token
from ..events.payloads import read_payloads
from ..lease.candidates import LeasedRow, read_leases
from ..lease.claim import lock_endpoints
from ..record.endpoints import Recorded
from ..record.outcomes import EvaluatedAttempt, evaluate_result
from ..record.write import LeaseResults, write_locked_results, write_results
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.states import request_states
from ..sending.send import render_payload
from ..work import ClaimedDelivery, Lease, Payload, SendGroup, SendResult

_TIMEOUT: Final = AttemptResult(error="timeout", detail=NOT_ACKNOWLEDGED)


def record_acknowledgments(
    tx: Tx, endpoint_id: int, public_ids: Mapping[str, int]
) -> tuple[list[str], list[Recorded]]:
    """Mark the endpoint's offered deliveries as delivered, even after their timeout, and ignore other IDs.

    `public_ids` maps each public ID to the primary key that it contains. Return the IDs that were not
    ignored, in the same order, and the reports.
    """
    states, endpoints = lock_endpoints(request_states(tx, [endpoint_id]))
    if not endpoints:
        return [], []
    # A delivery that was replayed since its offer has neither a token nor a failed attempt.
    offered = {
        get_public_id(row.delivery): row
        for row in read_leases(tx, endpoints[0], set(public_ids.values()))
        if row.token or row.delivery.step
    }
    rows = [row for public_id, row in offered.items() if public_id in public_ids]
    if not rows:
        return [], []
    token = new_lease_token()
    if unleased_ids := [row.delivery.id for row in rows if row.token is None]:
        tx.execute(
            "UPDATE webhooks_app_delivery SET lease_token = %(token)s WHERE id IN %(ids)s",
            {"token": token, "ids": unleased_ids},
        )
    rows = [row if row.token else row._replace(token=token) for row in rows]
    leases = _evaluate_offers(tx, endpoints[0], rows, AttemptResult(), now=states.now)
    acknowledged_ids = [public_id for public_id in public_ids if public_id in offered]
    return acknowledged_ids, write_locked_results(states, leases)


def record_timeouts(
    tx: Tx, endpoint: EndpointSnapshot, groups: Sequence[SendGroup], now: datetime
) -> list[Recorded]:
    """Record the expired offers among a search's candidates. The caller holds the state row lock.

    Only the first delivery of an ordering group uses an attempt, because the consumer could not process the
    others before it. They keep their tokens, so that a late acknowledgment still applies.
    """
    ids = [delivery.id for group in groups for delivery in group if delivery.lapses]
    expired = [row for row in read_leases(tx, endpoint, ids) if row.until is not None]
    head_ids = {group[0].id for group in groups}
    if follower_ids := [row.delivery.id for row in expired if row.delivery.id not in head_ids]:
        tx.execute(
            "UPDATE webhooks_app_delivery SET lease_until = NULL WHERE id IN %(ids)s", {"ids": follower_ids}
        )
    if not (heads := [row for row in expired if row.delivery.id in head_ids]):
        return []
    return write_results(tx, _evaluate_offers(tx, endpoint, heads, _TIMEOUT, now=now), {endpoint.endpoint_id})


def get_public_id(delivery: ClaimedDelivery) -> str:
    """Return the ID by which a consumer acknowledges a delivery."""
    return delivery_id(delivery.id, datetime.fromtimestamp(delivery.created, UTC))


def _evaluate_offers(
    tx: Tx, endpoint: EndpointSnapshot, rows: Sequence[LeasedRow], result: AttemptResult, *, now: datetime
) -> list[LeaseResults]:
    """Evaluate a result under each offer's own lease, so that its attempt has the ID that was offered."""
    payloads = _read_event_names(tx, {row.delivery.event_id for row in rows})
    digests = _compute_digests(tx.alias, endpoint, rows) if current().EVIDENCE else {}
    timeout = timedelta(seconds=current().PULL_ACK_SECONDS)
    offers: dict[tuple[UUID | None, float | None], list[ClaimedDelivery]] = {}
    for row in rows:
        offers.setdefault((row.token, row.until), []).append(row.delivery)
    leases: dict[UUID | None, LeaseResults] = {}
    for (token, until), deliveries in offers.items():
        lease = Lease(
            token=token or new_lease_token(),
            claimed_at=now,
            until=now,
            monotonic_start=time.monotonic(),
            endpoints={endpoint.endpoint_id: endpoint},
        )
        results = leases.setdefault(token, LeaseResults(lease, [], []))
        expires_at = now if until is None else datetime.fromtimestamp(until, UTC)
        age = max(timedelta(), now - expires_at + timeout)
        timed_result = replace(result, duration_ms=min(age, timeout) // timedelta(milliseconds=1))
        for delivery in deliveries:
            sent = SentRequest(timed_result, body_sha256=digests.get(delivery.id))
            send_result = SendResult(delivery, payloads.get(delivery.event_id), sent, now)
            results.evaluated.append(_evaluate(results.lease, send_result, age))
    return list(leases.values())


def _evaluate(lease: Lease, send_result: SendResult, age: timedelta) -> EvaluatedAttempt:
    """Evaluate an offer that was made `age` ago. A retry delay starts at the offer, not at its timeout."""
    attempt = evaluate_result(lease, send_result, random_value=random())
    if attempt.due_at is not None:
        attempt.due_at = max(send_result.finished_at, attempt.due_at - age)
        attempt.outcome = replace(attempt.outcome, due_at=attempt.due_at)
    return attempt


def _read_event_names(tx: Tx, event_ids: Collection[int]) -> dict[int, Payload]:
    """Return the events without their bodies."""
    rows = tx.query(
        "SELECT id, public_id, type FROM webhooks_app_event WHERE id IN %(ids)s ORDER BY id",
        {"ids": event_ids},
    )
    return {key: Payload(public_id, event_type, None) for key, public_id, event_type in rows}


def _compute_digests(alias: str, endpoint: EndpointSnapshot, rows: Sequence[LeasedRow]) -> dict[int, bytes]:
    """Render the bodies again for the evidence, because an offer stores nothing but its lease."""
    config = load_configs(alias, [endpoint.endpoint_id])[endpoint.endpoint_id]
    payloads = read_payloads(alias, {row.delivery.event_id for row in rows})
    digests = {}
    for delivery in (row.delivery for row in rows if row.delivery.event_id in payloads):
        options = config.format_options_at(delivery.created)
        content = render_payload(delivery, payloads[delivery.event_id], options)
        if not isinstance(content, AttemptResult):
            digests[delivery.id] = sha256(content.body).digest()
    return digests
