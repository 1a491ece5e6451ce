"""Apply payload filters during fan-out. A body is read only if a matching endpoint has a filter."""

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from functools import cache
from itertools import islice

from ...core.compression import decode_body
from ...core.events.context import add_context
from ...core.formats import Event
from ...db.transactions import Tx, open_cursor
from ..events.filters import PAYLOADS_PER_QUERY, FilterInput
from .match import Item, Subscribers

_ENTRY_BODIES = "SELECT id, body, context, attributes FROM webhooks_app_outboxentry WHERE id IN %(ids)s"
_OPERATIONAL_BODIES = """
    SELECT id, body, NULL, NULL FROM webhooks_app_event WHERE body IS NOT NULL AND id IN %(ids)s
"""


def apply_filters(
    tx: Tx, outbox_alias: str, items: Sequence[Item], subscribers: Subscribers
) -> Iterator[Item]:
    """Yield the items with `filtered_out` set. No more bodies are read once the caller's batch is full.

    `outbox_alias` is empty for operational events.
    """
    filters = subscribers.filters
    find_endpoints_with_filter = cache(
        lambda attributes: filters.keys() & subscribers.find_matching(attributes)
    )
    keys = (_get_body_row_id(item) for item in items if find_endpoints_with_filter(item.attributes))
    bodies = _read_bodies(tx, outbox_alias, keys)
    for item in items:
        if endpoint_ids := find_endpoints_with_filter(item.attributes):
            event = next(bodies)
            item.filtered_out = {
                key for key in endpoint_ids if event is None or not event.matches(filters[key])
            }
            item.unfiltered = {
                key for key in endpoint_ids if event and event.get_view(filters[key].options) is None
            }
        yield item


def _get_body_row_id(item: Item) -> int:
    return item.entry.id if item.entry else item.key or 0


def _read_bodies(tx: Tx, outbox_alias: str, keys: Iterator[int]) -> Iterator[FilterInput | None]:
    """Yield the event for each key, or None if it has just been erased.

    Raises:
        UndecodableError: a filter cannot be applied, so the entry fails and is eventually quarantined.
    """
    while chunk := list(islice(keys, PAYLOADS_PER_QUERY)):
        with nullcontext(tx) if outbox_alias in ("", tx.alias) else open_cursor(outbox_alias) as source:
            source.execute(_ENTRY_BODIES if outbox_alias else _OPERATIONAL_BODIES, {"ids": chunk})
            found = {
                key: Event(add_context(decode_body(body), context), attributes=attributes)
                for key, body, context, attributes in source.fetchall()
            }
        for key in chunk:
            yield FilterInput(found.pop(key)) if key in found else None
