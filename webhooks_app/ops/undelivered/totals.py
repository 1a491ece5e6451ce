"""Count the undelivered events of all endpoints together, for the metrics."""

from datetime import datetime
from typing import Final, NamedTuple

from django.db.models import Exists, F, OuterRef, Q

from ...models import Delivery, Downtime, Endpoint
from ...tenancy import load_retention
from .account import load_accounts
from .counts import COUNTED_FROM, MISSED_DELIVERY, count_all_pending

# The number of pending deliveries stops here, and so does the number of missed events.
MAX_COUNTED: Final = 10_000
# Events that were never queued are counted for this many endpoints, because each needs its own queries.
MAX_DISABLED_ENDPOINTS: Final = 50


class UndeliveredTotals(NamedTuple):
    """The numbers of undelivered events, by state."""

    waiting: int
    retrying: int
    missed: int


def count_undelivered(alias: str, now: datetime) -> UndeliveredTotals:
    """Return the totals. An event counts once for each endpoint that has not received it."""
    pending, retrying = count_all_pending(alias, now, MAX_COUNTED)
    missed = _count_failed(alias, now)
    missed += _count_unqueued(alias, now, MAX_COUNTED - missed)
    return UndeliveredTotals(pending - retrying, retrying, min(missed, MAX_COUNTED))


def _count_failed(alias: str, now: datetime) -> int:
    rows = Delivery.objects.using(alias).filter(MISSED_DELIVERY, endpoint__deleted_at=None)
    newest = rows.order_by("-finished_at").values_list("endpoint__tenant_id", COUNTED_FROM)[:MAX_COUNTED]
    retention = load_retention(alias, keep_on_error=True)
    return sum(start > retention.cutoff(now, tenant_id) for tenant_id, start in newest)


def _count_unqueued(alias: str, now: datetime, limit: int) -> int:
    was_disabled = Q(state__enabled=False) | Q(Exists(Downtime.objects.filter(endpoint=OuterRef("pk"))))
    rows = Endpoint.objects.using(alias).filter(was_disabled, deleted_at=None).select_related("state")
    recent = list(rows.order_by(F("state__disabled_at").desc(nulls_first=True))[:MAX_DISABLED_ENDPOINTS])
    total = 0
    for account in load_accounts(alias, recent, now):
        if total >= limit:
            break
        total += account.unqueued.total
    return total
