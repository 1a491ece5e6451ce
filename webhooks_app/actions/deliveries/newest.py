"""Paginate the newest deliveries of a set of endpoints without scanning the whole table.

For a few endpoints, each one's newest deliveries are read from the (endpoint, event) index and merged. For
many endpoints, the event index is scanned instead.
"""

from collections.abc import Collection
from typing import Final

from django.db.models import QuerySet

from ... import conf
from ...core.states import DEAD
from ...db.keyset import Part, look_at_each, look_at_most
from ...models import Delivery, Endpoint
from ..access.visible import MERGED

# This must match the partial index's condition exactly, or the database will not use the index.
DEAD_CONDITION_SQL: Final = f"t.state IN ({', '.join(repr(state.value) for state in sorted(DEAD))})"


def newest_of(endpoints: QuerySet[Endpoint], *, is_dead: bool = False, is_filtered: bool = False) -> Part:
    """Return the scan bounds for pages of these endpoints' deliveries, ordered by event and primary key.

    Args:
        is_dead: Select only permanently failed deliveries, which have their own index.
        is_filtered: Scan more rows because the page has additional filters.
    """
    ids, keys = list(endpoints.order_by().values_list("pk", flat=True)[: MERGED + 1]), ("event_id", "pk")
    if len(ids) > MERGED:
        return look_at_most(Delivery.objects.using(conf.current().DATABASE).all(), *keys)
    return look_at_newest(ids, *keys, is_dead=is_dead, is_filtered=is_filtered)


def look_at_newest(endpoint_ids: Collection[int], *keys: str, is_dead: bool, is_filtered: bool) -> Part:
    """Return the scan bounds for the deliveries of a few endpoints, ordered by `keys`."""
    only = DEAD_CONDITION_SQL if is_dead else ""
    return look_at_each(Delivery, {"endpoint_id": endpoint_ids}, *keys, is_filtered=is_filtered, only=only)
