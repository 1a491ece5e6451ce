"""Record the offers of a pull endpoint as attempts: only an acknowledgment is a success.

An offer's timeout is recorded by the next pull that reaches its delivery. A consumer that has stopped
therefore uses up no attempts.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from hashlib import sha256
from itertools import chain, dropwhile
from random import random
from typing import Final
from uuid import UUID

from ...conf import current
from ...core.pull import FAILED_BY_CONSUMER, MAX_HOLD_SECONDS, NOT_ACKNOWLEDGED, earn_credit, halve_offer
from ...core.secrets.masking import mask_tokens
from ...core.states import AttemptResult
from ...db.transactions import Tx
from ...destinations.base import SentRequest
from ...destinations.config import load_configs
from ...runtime.ids import new_lease_token
from ..events.payloads import read_payloads
from ..lease.candidates import LeasedRow, read_leases
from ..lease.claim import lock_endpoints
from ..record.endpoints import Recorded
from ..record.outcomes import evaluate_result
from ..record.write import LeaseResults, write_locked_results, write_results
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.states import request_states
from ..sending.send import render_payload
from ..work import Lease, Payload, SendGroup, SendResult
from .leases import get_offer_times, get_public_id, list_groups, read_held, release_deliveries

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
    # A delivery that was replayed since its offer has neither a token nor a failed attempt or a timeout.
    offered = {
        get_public_id(row.delivery): row
        for row in read_leases(tx, endpoints[0], set(public_ids.values()))
        if row.token or row.delivery.step or row.delivery.max_offer_size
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
    state = endpoints[0].state
    state.offer_credit = earn_credit(state.offer_credit, [row.delivery for row in rows])
    acknowledged_ids = [public_id for public_id in public_ids if public_id in offered]
    return acknowledged_ids, write_locked_results(states, leases)


def record_failures(
    tx: Tx, endpoint_id: int, keys: Mapping[str, int], reason: str
) -> tuple[list[str], list[Recorded]]:
    """Record that the consumer failed to process the deliveries that it holds, and ignore other lease IDs.

    Only the first failure in an ordering group uses an attempt. The group's later deliveries are released,
    and wait for it. Return the lease IDs that were not ignored, and the reports.
    """
    states, endpoints = lock_endpoints(request_states(tx, [endpoint_id]))
    held = read_held(tx, endpoints[0], keys) if endpoints else {}
    if not held:
        return [], []
    rows = {row.delivery.id: row for row in held.values()}
    groups = [list(dropwhile(lambda key: key not in rows, group)) for group in list_groups(tx, rows.values())]
    # The consumer has survived these events, so they need not be isolated.
    release_deliveries(tx, list(chain.from_iterable(groups)), max_offer_size=None)
    # A reason can quote any message of its request, and an erasure would clear only that message's attempt.
    stored_reason = mask_tokens(reason) if len(keys) == 1 else ""
    result = AttemptResult(error=FAILED_BY_CONSUMER, body=stored_reason.encode(errors="replace"))
    failed = [rows[group[0]] for group in groups]
    return list(held), write_locked_results(
        states, _evaluate_offers(tx, endpoints[0], failed, result, now=states.now)
    )


def find_expired(tx: Tx, endpoint: EndpointSnapshot, groups: Sequence[SendGroup]) -> list[LeasedRow]:
    """Return the first deliveries of those of a search's candidates whose offer has timed out."""
    ids = [group[0].id for group in groups if group[0].lapses]
    return [row for row in read_leases(tx, endpoint, ids) if row.until is not None]


def record_timeouts(
    tx: Tx, endpoint: EndpointSnapshot, expired: Sequence[LeasedRow], now: datetime
) -> list[Recorded]:
    """Record the timeouts that `find_expired()` returned. The caller holds the state row lock.

    Only the first delivery of an ordering group gets an attempt, because the consumer could not process the
    others before it.
    """
    tokens = {row.delivery.id: row.token for row in expired}
    ids_by_token: dict[UUID | None, list[int]] = {}
    for group in list_groups(tx, expired):
        ids_by_token.setdefault(tokens[group[0]], []).extend(group)
    ids_by_size: dict[int, list[int]] = {}
    for ids in ids_by_token.values():
        ids_by_size.setdefault(halve_offer(len(ids)), []).extend(ids)
    for size, ids in ids_by_size.items():
        release_deliveries(tx, ids, max_offer_size=size)
    shared_tokens = {token for token, ids in ids_by_token.items() if len(ids) > 1}
    leases = _evaluate_offers(tx, endpoint, expired, _TIMEOUT, now=now, shared_tokens=shared_tokens)
    return write_results(tx, leases, {endpoint.endpoint_id})


def _evaluate_offers(
    tx: Tx,
    endpoint: EndpointSnapshot,
    rows: Sequence[LeasedRow],
    result: AttemptResult,
    *,
    now: datetime,
    shared_tokens: Collection[UUID | None] = (),
) -> list[LeaseResults]:
    """Evaluate a result under each offer's own lease, so that its attempt has the ID that was offered.

    `shared_tokens` are those of the offers in which several deliveries have timed out.
    """
    payloads = _read_event_names(tx, {row.delivery.event_id for row in rows})
    digests = _compute_digests(endpoint, rows) if current().EVIDENCE else {}
    offers: dict[tuple[UUID | None, float | None, float | None], list[LeasedRow]] = {}
    for row in rows:
        offers.setdefault((row.token, row.offered_at, row.until), []).append(row)
    leases: dict[UUID | None, LeaseResults] = {}
    for (token, _, _), offer in offers.items():
        lease = Lease(
            token=token or new_lease_token(),
            claimed_at=now,
            until=now,
            monotonic_start=time.monotonic(),
            endpoints={endpoint.endpoint_id: endpoint},
        )
        results = leases.setdefault(token, LeaseResults(lease, [], []))
        offered_at, until = get_offer_times(offer[0], now)
        seconds = min(max(0.0, (min(now, until) - offered_at).total_seconds()), MAX_HOLD_SECONDS)
        timed_result = replace(result, duration_ms=round(seconds * 1_000))
        for delivery in (row.delivery for row in offer):
            sent = SentRequest(timed_result, body_sha256=digests.get(delivery.id))
            send_result = SendResult(delivery, payloads.get(delivery.event_id), sent, now)
            attempt = evaluate_result(
                results.lease, send_result, random_value=random(), is_shared_offer=token in shared_tokens
            )
            if result is _TIMEOUT and attempt.due_at is not None:
                # The retry delay starts at the pull, because the consumer may have failed at any time since.
                attempt.due_at = max(now, attempt.due_at - (now - offered_at))
                attempt.outcome = replace(attempt.outcome, due_at=attempt.due_at)
            results.evaluated.append(attempt)
    return list(leases.values())


def _read_event_names(tx: Tx, event_ids: Collection[int]) -> dict[int, Payload]:
    """Return the events without their bodies."""
    rows = tx.query(
        "SELECT id, public_id, type FROM webhooks_app_event WHERE id IN %(ids)s ORDER BY id",
        {"ids": event_ids},
    )
    return {key: Payload(public_id, event_type, None) for key, public_id, event_type in rows}


def _compute_digests(endpoint: EndpointSnapshot, rows: Sequence[LeasedRow]) -> dict[int, bytes]:
    """Render the bodies again for the evidence, because an offer stores nothing but its lease."""
    alias = current().DATABASE
    config = load_configs(alias, [endpoint.endpoint_id])[endpoint.endpoint_id]
    payloads = read_payloads(alias, {row.delivery.event_id for row in rows})
    digests = {}
    for delivery in (row.delivery for row in rows if row.delivery.event_id in payloads):
        options = config.format_options_at(delivery.created)
        content = render_payload(delivery, payloads[delivery.event_id], options)
        if not isinstance(content, AttemptResult):
            digests[delivery.id] = sha256(content.body).digest()
    return digests
