"""Find the topic records that were rejected, and so never became events."""

from dataclasses import dataclass
from datetime import datetime
from typing import Final

from django.db.models import Count, Min

from ..models import RefusedRecord

REJECTION_FIX: Final = (
    "Open the subscription in the admin to see the records. Correct the producer or the subscription, then "
    "publish the records again."
)


@dataclass(frozen=True, slots=True)
class Rejection:
    """A subscription that has rejected records, and when it rejected the first of those that are stored."""

    pk: int
    public_id: str
    since: datetime
    message: str


def find_rejections(alias: str, since: datetime) -> list[Rejection]:
    """Return the subscriptions that rejected a record after `since`.

    The message has no reason, because a reason can quote the record.
    """
    records = RefusedRecord.objects.using(alias).filter(refused_at__gt=since)
    groups = records.values_list("subscription", "subscription__public_id", "subscription__refused")
    return [
        Rejection(pk, public_id, first_at, f"rejected records: {count:,} recently, {total:,} in total")
        for pk, public_id, total, count, first_at in groups.annotate(Count("pk"), Min("refused_at")).order_by(
            "subscription"
        )
    ]
