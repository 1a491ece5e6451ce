"""Render and sign the deliveries that a consumer has leased, outside any transaction."""

import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from ...conf import current
from ...core.pull import MAX_RESPONSE_BYTES, format_lease_id
from ...core.retries.retry import PERMANENT_ERRORS
from ...core.states import AttemptResult
from ...destinations import https, signing
from ...destinations.base import SentRequest, run_steps
from ...destinations.config import EndpointConfig, load_configs
from ...destinations.lookups import CredentialError
from ...destinations.references import resolve_config
from ..events.payloads import read_payloads
from ..events.unrenderable import mark_unrenderable
from ..record.write import record_results, release_lease
from ..reporting import announce, tracing
from ..sending.send import post, prepare_message
from ..work import ClaimedDelivery, Lease, Payload, SendResult
from .leases import get_public_id

# The maximum total size of the bodies that one query reads. By default, a batch of 100 needs one query.
MAX_READ_BYTES = 33_554_432
# Stands for a body that was not read, because the response was already full.
_NOT_READ = Payload("", "", b"", is_deferred=True)


@dataclass(frozen=True, slots=True)
class PulledMessage:
    """A delivery's ID, with the headers and the body that a request to a URL would have had.

    The messages of one pull that have the same `ordering_group` must be processed in order. It is None for an
    unordered delivery, and has no meaning in another pull. `lease_id` identifies the message in this pull.
    """

    id: str
    headers: dict[str, str] = field(repr=False)
    body: bytes = field(repr=False)
    ordering_group: int | None = None
    lease_id: str = ""


def build_messages(lease: Lease) -> list[PulledMessage]:
    """Return the lease's messages. Deliveries that fail are recorded, and those left over are released."""
    alias = current().DATABASE
    if not lease.groups:
        return []
    try:
        configs = load_configs(alias, lease.endpoints.keys())
        messages, results = _sign_deliveries(lease, configs[lease.deliveries[0].endpoint_id])
        mark_unrenderable(alias, lease, results, configs)
    except Exception:
        release_lease(alias, lease)  # A timeout would count against the consumer.
        raise
    if results:
        for recorded in record_results(alias, {lease: results}):
            announce.report_recorded(recorded, lease.claimed_at)
    return messages


def _sign_deliveries(lease: Lease, config: EndpointConfig) -> tuple[list[PulledMessage], list[SendResult]]:
    """Return the messages, and the results of the deliveries that are not offered."""
    config, failure = _resolve_secrets(lease, config)
    messages: list[PulledMessage] = []
    results: list[SendResult] = []
    blocked_lanes: set[str | None] = set()
    # The name of an ordering group contains values that the endpoint's format may leave out.
    group_numbers: dict[str, int] = {}
    payloads = _iter_payloads(lease)
    size = 0
    for delivery in lease.deliveries:
        is_full = size > MAX_RESPONSE_BYTES
        payload = _NOT_READ if is_full else next(payloads)
        is_skipped = is_full or payload is None or delivery.lane in blocked_lanes
        outcome = None if is_skipped else _sign_delivery(lease, delivery, config, payload, failure=failure)
        if isinstance(outcome, PulledMessage):
            size += len(outcome.body)
            if size <= MAX_RESPONSE_BYTES or not messages:
                if delivery.lane is not None:
                    number = group_numbers.setdefault(delivery.lane, len(group_numbers) + 1)
                    outcome = replace(outcome, ordering_group=number)
                messages.append(outcome)
                continue
            outcome = None
        if delivery.lane is not None and (outcome is None or outcome.result.error not in PERMANENT_ERRORS):
            blocked_lanes.add(delivery.lane)
        results.append(SendResult(delivery, payload, outcome, lease.claimed_at))
    return messages, results


def _iter_payloads(lease: Lease) -> Iterator[Payload | None]:
    """Yield the payload of each delivery, with a limited number of bodies in memory."""
    event_ids = [delivery.event_id for delivery in lease.deliveries]
    chunk_size = max(1, MAX_READ_BYTES // current().MAX_BODY_BYTES)
    for start in range(0, len(event_ids), chunk_size):
        chunk = event_ids[start : start + chunk_size]
        yield from map(read_payloads(current().DATABASE, chunk).get, chunk)


def _resolve_secrets(lease: Lease, config: EndpointConfig) -> tuple[EndpointConfig, AttemptResult | None]:
    """Return the configuration with its external secrets, and the failure that prevents signing, if any."""
    if config.error_code:
        return config, AttemptResult(error=config.error_code)
    try:
        return run_steps(resolve_config(config, lease.claimed_at.timestamp()), post), None
    except CredentialError as error:
        return config, error.result


def _sign_delivery(
    lease: Lease,
    delivery: ClaimedDelivery,
    config: EndpointConfig,
    payload: Payload | None,
    *,
    failure: AttemptResult | None,
) -> PulledMessage | SentRequest:
    """Return the delivery's message, or the failure to record."""
    prepared = prepare_message(lease, delivery, config, payload, started=time.monotonic())
    if isinstance(prepared, SentRequest):
        return prepared
    if failure is not None:
        return SentRequest(failure)
    message = prepared.message
    if current().TRACING:
        message = replace(message, traceparent=tracing.trace_offer(config, message, prepared.payload))
    try:
        headers = https.build_request_headers(config, message, signing.sign_message(config, message))
    except signing.HEADER_ERRORS as error:
        return SentRequest(signing.get_header_failure(error))
    public_id = get_public_id(delivery)
    lease_id = format_lease_id(public_id, lease.token)
    return PulledMessage(public_id, dict(headers), message.content.body, lease_id=lease_id)
