"""Find the events that cannot be rendered because of their own data.

A body format, payload converter or signature scheme that raises an exception may be broken for all events, as
after a bad deployment. The deliveries must then wait for a fix. If it fails only for one event, that delivery
must finish, or it would hold its ordering group until it expires.

To tell the two cases apart, the worker renders other events of the same endpoint, called control events,
without sending them.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ...core.extensions import MISSING_CONVERTER, UNDECODABLE_BODY, UNKNOWN_VERSION
from ...core.retries.decide import RENDER_GRACE_SECONDS, is_render_error
from ...core.states import PENDING
from ...destinations.config import EndpointConfig
from ...models import Delivery
from ..sending.send import can_render
from ..work import ClaimedDelivery, Lease, SendResult
from .payloads import read_payloads

# The control events are the endpoint's newest events, the next ones in the ordering group, and the events
# that follow the failed one.
MAX_NEWEST: Final = 10
MAX_NEXT_IN_GROUP: Final = 10
MAX_FOLLOWING: Final = 200
# The number of bodies that are in memory at the same time.
PAYLOADS_PER_QUERY: Final = 10


def mark_unrenderable(
    delivery_alias: str, lease: Lease, results: Sequence[SendResult], configs: Mapping[int, EndpointConfig]
) -> None:
    """Set `is_unrenderable` on the results whose event cannot be rendered, although another one can."""
    # Whether a control event can be rendered, by endpoint ID and event primary key.
    verdicts: dict[tuple[int, int], bool] = {}
    for send_result in results:
        delivery = send_result.delivery
        if not _is_suspect(send_result) or delivery.endpoint_id not in configs:
            continue
        config = configs[delivery.endpoint_id]
        sign = send_result.sent is not None and send_result.sent.result.detail == "signature_scheme"
        if any(_render_controls(delivery_alias, lease, delivery, config, verdicts=verdicts, sign=sign)):
            # Render the event again, because the error may have been temporary.
            send_result.is_unrenderable = not can_render(
                lease, delivery, config, send_result.payload, sign=sign
            )


def _is_suspect(send_result: SendResult) -> bool:
    """Return whether the event could not be rendered, and has waited long enough for a fix."""
    delivery = send_result.delivery
    return (
        send_result.sent is not None
        and is_render_error(send_result.sent.result)
        # A worker with newer code may be able to render it.
        and send_result.sent.result.detail not in (UNKNOWN_VERSION, MISSING_CONVERTER, UNDECODABLE_BODY)
        and not send_result.is_unrenderable
        and delivery.trigger != "manual"
        and not delivery.is_ping
        and send_result.finished_at.timestamp() - delivery.started - delivery.held >= RENDER_GRACE_SECONDS
    )


def _render_controls(
    delivery_alias: str,
    lease: Lease,
    delivery: ClaimedDelivery,
    config: EndpointConfig,
    *,
    verdicts: dict[tuple[int, int], bool],
    sign: bool,
) -> Iterator[bool]:
    """Yield whether each of the delivery's control events can be rendered."""
    controls = _find_controls(delivery)
    event_ids = list(controls)
    for start in range(0, len(event_ids), PAYLOADS_PER_QUERY):
        chunk = event_ids[start : start + PAYLOADS_PER_QUERY]
        untested = [event_id for event_id in chunk if (delivery.endpoint_id, event_id) not in verdicts]
        payloads = read_payloads(delivery_alias, untested) if untested else {}
        for event_id in chunk:
            key = (delivery.endpoint_id, event_id)
            if key not in verdicts:
                verdicts[key] = can_render(
                    lease, controls[event_id], config, payloads.get(event_id), sign=sign
                )
            yield verdicts[key]


def _find_controls(delivery: ClaimedDelivery) -> dict[int, ClaimedDelivery]:
    """Return the deliveries of the control events by event primary key, without those known to fail."""
    rows = Delivery.objects.filter(endpoint_id=delivery.endpoint_id)
    columns = rows.values_list("pk", "event_id", "created_at", "occurred_at", "last_error")
    later = columns.filter(event_id__gt=delivery.event_id)
    found = [*later.order_by("-event_id")[:MAX_NEWEST], *later.order_by("event_id")[:MAX_FOLLOWING]]
    if delivery.lane is not None:  # A replay can queue older events behind this one.
        group = columns.filter(state=PENDING, lane=delivery.lane).exclude(pk=delivery.id)
        found[:0] = group.order_by("position")[:MAX_NEXT_IN_GROUP]
    return {
        event_id: replace(
            delivery,
            id=pk,
            event_id=event_id,
            created=created_at.timestamp(),
            occurred=occurred_at.timestamp(),
        )
        for pk, event_id, created_at, occurred_at, last_error in found
        if last_error != "internal_error"
    }
