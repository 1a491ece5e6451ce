"""Detect a subscription that reads nothing although its broker reports unread records.

While that lasts, a `PipelineLock` row has the Unix time of its start, so that the time survives the end of a
time slice and a change of worker.
"""

from datetime import timedelta
from typing import Final

from ..db.transactions import db_now
from ..models import PipelineLock, TopicSubscription

STALL_DURATION: Final = timedelta(minutes=15)


def track_stall(alias: str, subscription: TopicSubscription) -> bool:
    """Record that unread records are not being read, and return whether that has lasted STALL_DURATION."""
    now = int(db_now(alias).timestamp())
    rows = PipelineLock.objects.using(alias)
    row, _ = rows.get_or_create(name=_build_name(subscription), defaults={"value": now})
    # The subscription may have been paused or read since the row was written.
    last_active_at = max(subscription.updated_at, subscription.last_event_at or subscription.updated_at)
    if int(last_active_at.timestamp()) > row.value:
        rows.filter(name=row.name).update(value=now)
        return False
    return now - row.value >= STALL_DURATION.total_seconds()


def forget_stall(alias: str, subscription: TopicSubscription) -> None:
    """Record that the subscription is no longer waiting for unread records."""
    PipelineLock.objects.using(alias).filter(name=_build_name(subscription)).delete()


def _build_name(subscription: TopicSubscription) -> str:
    return f"unread:{subscription.public_id}"
