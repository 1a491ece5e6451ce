"""Send a group of deliveries in batches instead of one request each."""

import logging
import time
from collections.abc import Callable, Mapping, Sequence

from ...conf import current
from ...destinations import batches
from ...destinations.base import SentRequest, Steps
from ...destinations.config import EndpointConfig
from ...exceptions import OutOfResources, ProxyUnavailable
from ..reporting import tracing
from ..work import ClaimedDelivery, Lease, Payload, SendGroup, SendResult
from .send import (
    PreparedMessage,
    build_lost_result,
    build_unsent_result,
    can_send,
    get_start_deadline,
    prepare_message,
    should_continue,
)

logger = logging.getLogger("webhooks_app.pipeline")


def send_in_rounds(
    lease: Lease,
    group: SendGroup,
    config: EndpointConfig,
    payloads: Mapping[int, Payload],
    *,
    stopping: Callable[[], bool],
    sent_at: float,
) -> Steps[list[SendResult]]:
    """Send a group in rounds, and return a result for each delivery.

    A round has all unordered deliveries and one delivery from each ordering group. An atomic batch is a
    single round, because it is written as a whole, which preserves its order.
    """
    is_atomic = lease.endpoints[group[0].endpoint_id].atomic_batches
    waiting = list(group)
    outcomes: list[SendResult] = []
    while waiting:
        current_round, remaining = (waiting, []) if is_atomic else _split_round(waiting)
        in_order = is_atomic and any(delivery.lane is not None for delivery in current_round)
        results = yield from _send_round(
            lease, current_round, config, payloads, stopping=stopping, in_order=in_order
        )
        stopped_lanes = {
            send_result.delivery.lane
            for send_result in results
            if remaining and not should_continue(send_result, sent_at)
        }
        waiting = [delivery for delivery in remaining if delivery.lane not in stopped_lanes]
        outcomes += results
        outcomes += [
            build_unsent_result(lease, delivery, payloads.get(delivery.event_id))
            for delivery in remaining
            if delivery.lane in stopped_lanes
        ]
    return outcomes


def _split_round(
    deliveries: Sequence[ClaimedDelivery],
) -> tuple[list[ClaimedDelivery], list[ClaimedDelivery]]:
    """Split deliveries into those that can be sent now and those that follow them in an ordering group."""
    first, remaining, lanes = list[ClaimedDelivery](), list[ClaimedDelivery](), set[str]()
    for delivery in deliveries:
        (remaining if delivery.lane in lanes else first).append(delivery)
        if delivery.lane is not None:
            lanes.add(delivery.lane)
    return first, remaining


def _send_round(
    lease: Lease,
    deliveries: Sequence[ClaimedDelivery],
    config: EndpointConfig,
    payloads: Mapping[int, Payload],
    *,
    stopping: Callable[[], bool],
    in_order: bool,
) -> Steps[list[SendResult]]:
    """Send one batch, and turn an exception into results."""
    try:
        results = yield from _send_batch(
            lease, deliveries, config, payloads, stopping=stopping(), in_order=in_order
        )
    except OutOfResources as error:
        now = lease.now(time.monotonic())
        lacks_proxy = isinstance(error, ProxyUnavailable)
        results = [SendResult(delivery, None, None, now, lacks_proxy=lacks_proxy) for delivery in deliveries]
    except Exception as error:
        logger.error("Internal error while sending a batch: %s", type(error).__name__)
        results = [
            build_lost_result(lease, delivery, payloads.get(delivery.event_id)) for delivery in deliveries
        ]
    for send_result in results:
        send_result.url = config.display_url
    return results


def _send_batch(
    lease: Lease,
    deliveries: Sequence[ClaimedDelivery],
    config: EndpointConfig,
    payloads: Mapping[int, Payload],
    *,
    stopping: bool,
    in_order: bool,
) -> Steps[list[SendResult]]:
    """Send one endpoint's deliveries as a batch, under the rules of `send_delivery()`.

    With `in_order`, nothing is sent after a failure.

    Raises:
        OutOfResources: no thread became available in time.
    """
    started = time.monotonic()
    results = list[SendResult]()
    ready = list[tuple[ClaimedDelivery, PreparedMessage]]()
    blocked_lanes: set[str] = set()
    for delivery in deliveries:
        payload = payloads.get(delivery.event_id)
        if stopping or delivery.lane in blocked_lanes or not can_send(lease, delivery, payload, started):
            if delivery.lane is not None:
                blocked_lanes.add(delivery.lane)
            results.append(SendResult(delivery, payload, None, lease.now(started)))
            continue
        prepared = prepare_message(lease, delivery, config, payload, started=started)
        if isinstance(prepared, SentRequest):
            if delivery.lane is not None and prepared.result.error == "internal_error":
                blocked_lanes.add(delivery.lane)  # The delivery is retried, so later ones must wait.
            results.append(SendResult(delivery, payload, prepared, lease.now(started)))
        else:
            ready.append((delivery, prepared))
    if ready:
        messages = [each.message for _, each in ready]
        start_deadline = get_start_deadline(lease, deliveries[0].endpoint_id, started)
        if current().TRACING:
            origins = [each.payload for _, each in ready]
            responses = yield from tracing.exchange_batch(
                config, messages, origins, start_deadline=start_deadline, in_order=in_order
            )
        else:
            responses = yield from batches.exchange(
                config, messages, start_deadline=start_deadline, in_order=in_order
            )
        now = lease.now(time.monotonic())
        for (delivery, _), sent in zip(ready, responses, strict=True):
            results.append(SendResult(delivery, payloads.get(delivery.event_id), sent, now))
    return results
