"""Request the cancellation of a delayed event, which `withdrawal` applies.

The transaction that cancels a delayed event may be in another database than the deliveries, so it changes
only the outbox entry: it marks the entry as canceled and makes it pending again. The next fan-out then
cancels the event and its deliveries. Until then, the mark keeps workers from sending the payload.
"""

from datetime import datetime

from django.db import connections
from django.db.models import Case, When
from django.utils import timezone

from ...db.dialect import get_dialect
from ...db.transactions import db_now
from ...models import OutboxEntry
from ...models.event import TransactionId
from .. import publisher


def request_cancellation(outbox_alias: str, event_id: str) -> datetime | None:
    """Cancel an event in the current transaction of its outbox database, and return when it was canceled.

    Return None if the outbox has no such event, or if the event's `deliver_at` is not in the future.
    """
    now = timezone.now()
    entries = OutboxEntry.objects.using(outbox_alias).filter(event_id=event_id)
    # With its old `recorded_at`, the pending entry would be reported as stuck.
    changes: dict[str, object] = {
        "cancelled_at": now,
        "dispatched_at": None,
        "recorded_at": db_now(outbox_alias),
    }
    if get_dialect(connections[outbox_alias]).keeps_dead_rows:
        # Bookmarks find entries by their transaction. An unfinished fan-out still needs the original one.
        changes["transaction_id"] = Case(
            When(dispatched_at=None, then="transaction_id"), default=TransactionId()
        )
    if entries.filter(cancelled_at=None, deliver_at__gt=now).update(**changes):
        publisher.wake_on_commit(outbox_alias)
        return now
    return entries.values_list("cancelled_at", flat=True).first()
