"""Cancel the deliveries that an endpoint no longer subscribes to.

The update that narrows a subscription cancels a small backlog, and a job cancels a large one. Neither reaches
a delivery that is in flight or not yet committed. Claiming and recording therefore check each delivery that
may be older than the state row's `narrowed_at`.

Fan-out and recording also set that time if an event cannot be converted, because its delivery was then queued
without applying the payload filter.
"""

from collections.abc import Collection, Iterator, Mapping
from datetime import datetime
from itertools import batched

from ...core.formats import Event as FormatEvent
from ...core.matching.subscriptions import NEVER_FANNED_OUT, is_selected
from ...core.states import UNSUBSCRIBED
from ...db.transactions import Tx
from ...models import Delivery, Endpoint, Event
from ..events.filters import PAYLOADS_PER_QUERY, FilterInput, PayloadFilter, load_filter
from ..events.payloads import read_payloads
from ..events.subscriptions import build_event_attributes, build_subscription
from .ending import withdraw


def cancel_unsubscribed(tx: Tx, ids_by_endpoint: Mapping[int, Collection[int]], now: datetime) -> set[int]:
    """Cancel those of the deliveries that their endpoint's current subscription excludes, and return them.

    Deliveries in flight are skipped. The caller holds the state row locks.
    """
    unsubscribed_ids = [
        delivery_id
        for endpoint_id, delivery_ids in ids_by_endpoint.items()
        if delivery_ids
        for delivery_id in find_unsubscribed(tx, Endpoint.objects.get(pk=endpoint_id), delivery_ids)
    ]
    return withdraw(tx, unsubscribed_ids, now, reason=UNSUBSCRIBED)


def find_unsubscribed(tx: Tx, endpoint: Endpoint, delivery_ids: Collection[int]) -> list[int]:
    """Return those of an endpoint's deliveries that its subscription excludes, in any state."""
    # Dead letters, test events and gap notices are sent regardless of the subscription.
    rows = Delivery.objects.filter(pk__in=delivery_ids, dead_letter=None)
    ids_by_event = dict(rows.values_list("event_id", "pk"))
    events = [
        event
        for event in Event.objects.filter(pk__in=ids_by_event).defer("body")
        if event.type not in NEVER_FANNED_OUT and event.about_endpoint_id != endpoint.pk
    ]
    subscription = build_subscription(endpoint)
    excluded = {event.pk for event in events if not is_selected(subscription, build_event_attributes(event))}
    if payload_filter := load_filter(endpoint.filter, endpoint.formats):
        remaining = [event.pk for event in events if event.pk not in excluded]
        excluded.update(_find_filtered_out(tx, payload_filter, remaining))
    return [ids_by_event[event_pk] for event_pk in sorted(excluded)]


def _find_filtered_out(tx: Tx, payload_filter: PayloadFilter, event_pks: Collection[int]) -> Iterator[int]:
    """Skip a payload that cannot be read. It cannot be sent either, and its next claim checks it again."""
    for chunk in batched(event_pks, PAYLOADS_PER_QUERY, strict=False):
        for event_pk, payload in read_payloads(tx.alias, chunk).items():
            if payload.body is not None and not payload.is_undecodable:
                event = FormatEvent(payload.body, replay=payload.replay, attributes=payload.attributes)
                if not FilterInput(event).matches(payload_filter):
                    yield event_pk
