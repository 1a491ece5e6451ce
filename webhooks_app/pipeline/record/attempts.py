"""Store an Attempt row for each request, with what was sent and the response.

To keep a failing receiver from filling the disk, the amount that is stored depends on the attempt:

- A failed first attempt stores a large part of the response. If a receiver starts to fail later, the first
  attempts of new events show why.
- An intermediate failure stores the start of the response only until a later attempt stores one. That is a
  failed attempt after the first `DETAILED_ATTEMPTS`, unless it is manual or the delivery's last attempt.
- Any other attempt stores the start of the response.

The KEEP_ALL_RESPONSES setting stores every response instead. Responses count toward the storage quota of the
endpoint's owner, and are not stored once the quota is used up. Of the response to an HTTP request with
several events, only the status is stored.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any, Final

from ...conf import current
from ...core.monitoring.histogram import get_bucket
from ...db.dialect import Dialect, get_column_types
from ...db.transactions import Tx
from ...models import Attempt
from ..emitting.quotas import ROW_BYTES, charge, get_owner_key
from ..scheduling.scheduler_state import get_scheduler_state
from ..statistics.counts import DELIVERED, FAILED, RETRIED, add_counts
from ..statistics.groups import Group
from .latency import measure_attempts
from .outcomes import EvaluatedAttempt

# After this many attempts, a failed attempt is intermediate, unless it is manual or the delivery's last.
DETAILED_ATTEMPTS: Final = 3
# The stored size of a response body, except for a failed first attempt.
TRUNCATED_BODY_BYTES: Final = 1_024

# The position of the trace ID in a `traceparent` value.
_TRACE_ID: Final = slice(3, 35)

# The stored part of a response: its headers as JSON, and its body.
StoredResponse = tuple[str, bytes]
_NO_RESPONSE: Final[StoredResponse] = ("[]", b"")

_TYPES = get_column_types(
    Attempt,
    """id, delivery_id, endpoint_id, event_id, event_type, number, trigger, status, error, detail,
    http_status, duration_ms, url, target_ip, body_sha256, signature, request_summary, reply_headers,
    reply_body, next_attempt_at, created_at, trace_id""",
)
_BATCH_TYPES = {**_TYPES, **get_column_types(Attempt, "batch_id, batch_size, batch_position")}
_NO_MEMBERSHIP: Final = (None, None, None)

_IS_STORED_INTERMEDIATE: Final = f"""
    delivery_id IN %(delivery_ids)s
    AND number > {DETAILED_ATTEMPTS}
    AND status = 'failed'
    AND "trigger" <> 'manual'
    AND (length(reply_body) > 0 OR reply_headers <> '[]')
"""
_MEASURE_RESPONSES: Final = f"""
    SELECT delivery_id, sum(length(reply_body) + length(CAST(reply_headers AS text)))
    FROM webhooks_app_attempt
    WHERE {_IS_STORED_INTERMEDIATE}
    GROUP BY delivery_id
"""
_CLEAR_RESPONSES: Final = f"""
    UPDATE webhooks_app_attempt
    SET reply_headers = '[]',
        reply_body = %(empty)s
    WHERE {_IS_STORED_INTERMEDIATE}
"""


def insert_attempts(tx: Tx, evaluated: Sequence[EvaluatedAttempt], now: datetime) -> set[int]:
    """Insert the attempts, charge their storage, and return the IDs of endpoints that are over quota.

    An endpoint that is over quota stores no responses, and its intermediate failures get no row.
    """
    keep_all = current().KEEP_ALL_RESPONSES
    attempts_with_responses = [
        (attempt, _get_stored_response(attempt, keep_all=keep_all)) for attempt in evaluated
    ]
    replacing = {
        attempt.delivery.id: attempt.delivery.endpoint_id
        for attempt, response in attempts_with_responses
        if attempt.delivery.number > DETAILED_ATTEMPTS + 1 and response != _NO_RESPONSE
    }
    replaced_sizes = {} if keep_all else _measure_intermediate_responses(tx, replacing)
    exhausted_quota_keys = _charge(tx, attempts_with_responses, replaced_sizes, now)
    over_quota = {
        attempt.delivery.endpoint_id
        for attempt in evaluated
        if _get_quota_key(attempt) in exhausted_quota_keys
    }
    has_arrays = any(attempt.send_result.membership for attempt in evaluated)
    rows = [
        _build_row(
            tx.dialect, attempt, _NO_RESPONSE if attempt.delivery.endpoint_id in over_quota else response
        )
        + ((attempt.send_result.membership or _NO_MEMBERSHIP) if has_arrays else ())
        for attempt, response in attempts_with_responses
        if not (_is_intermediate_failure(attempt) and attempt.delivery.endpoint_id in over_quota)
    ]
    _clear_intermediate_responses(tx, [key for key in replaced_sizes if replacing[key] not in over_quota])
    if rows:
        tx.insert("webhooks_app_attempt", _BATCH_TYPES if has_arrays else _TYPES, rows)
    return over_quota


def _measure_intermediate_responses(tx: Tx, delivery_ids: Collection[int]) -> dict[int, int]:
    """Return the stored bytes by delivery ID, for the deliveries that have such a response."""
    return dict(tx.query(_MEASURE_RESPONSES, {"delivery_ids": delivery_ids})) if delivery_ids else {}


def _clear_intermediate_responses(tx: Tx, delivery_ids: Collection[int]) -> None:
    """Remove the responses of these deliveries' intermediate failures."""
    if delivery_ids:
        tx.execute(_CLEAR_RESPONSES, {"delivery_ids": delivery_ids, "empty": b""})


def _charge(
    tx: Tx,
    attempts_with_responses: Sequence[tuple[EvaluatedAttempt, StoredResponse]],
    replaced_sizes: Mapping[int, int],
    now: datetime,
) -> Collection[str]:
    """Charge the endpoints' owners, and return the keys of the quotas that are used up."""
    costs: Counter[str] = Counter()
    for attempt, response in attempts_with_responses:
        cost = _get_cost(attempt, response, replaced_sizes.get(attempt.delivery.id, 0))
        if cost and (owner := _get_quota_key(attempt)):
            costs[owner] += cost
    return charge(tx, costs, now)


def _get_quota_key(attempt: EvaluatedAttempt) -> str | None:
    endpoint = attempt.endpoint
    return get_owner_key(endpoint.tenant_id, endpoint.partner_id)


def _get_cost(attempt: EvaluatedAttempt, response: StoredResponse, replaced_size: int) -> int:
    """Return the bytes of an attempt that have not been charged yet.

    The first attempt of a retry schedule was charged with the event or the replay, including `ROW_BYTES`
    bytes of its response. An attempt that finishes the delivery without success costs one more row, for the
    operational event that reports the failure. `replaced_size` was charged for a response that this one
    replaces.
    """
    headers, body = response
    delivery = attempt.delivery
    size = max(0, len(headers) + len(body) - replaced_size)
    is_first = delivery.trigger == "schedule" and not delivery.step and not delivery.deferrals
    cost = max(0, size - ROW_BYTES) if is_first else size + ROW_BYTES
    creates_event = (
        attempt.fails_permanently and not attempt.succeeded and not attempt.send_result.is_operational
    )
    return cost + ROW_BYTES if creates_event else cost


def _is_intermediate_failure(attempt: EvaluatedAttempt) -> bool:
    """Return whether this is an intermediate failure, which is stored without its signature."""
    is_conclusive = attempt.succeeded or attempt.awaits_receipt or attempt.fails_permanently
    return not (
        is_conclusive or attempt.delivery.number <= DETAILED_ATTEMPTS or attempt.delivery.trigger == "manual"
    )


def _get_stored_response(attempt: EvaluatedAttempt, *, keep_all: bool) -> StoredResponse:
    if attempt.send_result.is_shared:  # It could quote another event after that event is erased.
        return _NO_RESPONSE
    if keep_all:
        return _as_json(attempt.result.headers), attempt.result.body
    # Responses to operational events are always truncated. One failed delivery can send such an event to each
    # of the owner's endpoints, and all of those requests can fail too.
    keep_full_body = (
        attempt.delivery.number == 1
        and not attempt.succeeded
        and not attempt.delivery.is_ping
        and not attempt.send_result.is_operational
    )
    return _as_json(attempt.result.headers), attempt.result.body[
        : None if keep_full_body else TRUNCATED_BODY_BYTES
    ]


@lru_cache(maxsize=256)
def _as_json(headers: tuple[tuple[str, str], ...]) -> str:
    """Serialize headers. The result is cached, because a receiver's headers rarely change within a second."""
    return json.dumps(headers)


def _build_row(dialect: Dialect, attempt: EvaluatedAttempt, response: StoredResponse) -> tuple[Any, ...]:
    delivery = attempt.delivery
    outcome = attempt.outcome
    result = attempt.result
    response_headers, response_body = response
    if attempt.succeeded:  # Queries read the headers of failures.
        response_headers = dialect.encode_headers(response_headers)
    omit_details = _is_intermediate_failure(attempt) and not current().KEEP_ALL_RESPONSES
    payload = attempt.send_result.payload
    sent = None if omit_details else attempt.send_result.sent
    # An attempt that fails before its request has no span, but it belongs to the trace of its event.
    traceparent = (attempt.send_result.sent and attempt.send_result.sent.traceparent) or (
        payload and payload.traceparent
    )
    # The values follow `_TYPES`. A NamedTuple with keywords would cost several microseconds per attempt.
    return (
        f"{attempt.lease.attempt_id(delivery):032x}",  # id
        None if delivery.is_ping else delivery.id,  # delivery_id
        delivery.endpoint_id,  # endpoint_id
        payload.event_id if payload else "",  # event_id
        payload.type if payload else "",  # event_type
        delivery.number,  # number
        delivery.trigger,  # trigger
        outcome.attempt_status,  # status
        outcome.error,  # error
        result.detail,  # detail
        result.http_status,  # http_status
        result.duration_ms,  # duration_ms
        attempt.send_result.url,  # url
        result.target_ip,  # target_ip
        sent.body_sha256 if sent else None,  # body_sha256
        sent.signature if sent else "",  # signature
        attempt.send_result.sent.summary if attempt.send_result.sent else None,  # request_summary
        response_headers,  # reply_headers
        response_body,  # reply_body
        outcome.due_at,  # next_attempt_at
        attempt.send_result.finished_at,  # created_at
        traceparent[_TRACE_ID] if traceparent else None,  # trace_id
    )


def count_attempts(
    tx: Tx, evaluated: Sequence[EvaluatedAttempt], now: datetime, *, over_quota: Collection[int]
) -> None:
    """Count attempts, and the final states of the deliveries that they finished.

    Args:
        over_quota: endpoints whose owners have used up their storage. Their attempts are counted without the
            event type and status code.
    """
    attempts: dict[Group, list[int]] = defaultdict(list)
    states: dict[Group, Counter[str]] = defaultdict(Counter)
    for attempt in evaluated:
        if attempt.delivery.is_ping or attempt.awaits_receipt:
            continue
        group = _get_group(attempt)
        if group.endpoint_id in over_quota:
            group = group.without_details()
        else:
            group = get_scheduler_state().statistic_group_limiter.limit(
                group, attempt.endpoint.slot_owner, now
            )
        attempts[group].append(attempt.result.duration_ms)
        if attempt.fails_permanently:
            states[group][attempt.outcome.state] += 1
    add_counts(tx, attempts, states, now, samples=measure_attempts(tx, evaluated))


def _get_group(attempt: EvaluatedAttempt) -> Group:
    payload, result = attempt.send_result.payload, attempt.result
    return Group(
        attempt.delivery.endpoint_id,
        payload.type if payload else "",
        DELIVERED if attempt.succeeded else FAILED if attempt.fails_permanently else RETRIED,
        attempt.outcome.error,
        result.http_status or 0,
        get_bucket(result.duration_ms),
    )
