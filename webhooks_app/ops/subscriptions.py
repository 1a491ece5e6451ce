"""Find the topic subscriptions that are not being read, for the overview and for alerts."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from django.db.models import Q

from ..core.errors.topics import get_topic_fix
from ..core.text.untrusted import escape_unprintable
from ..models import PipelineLock, TopicSubscription
from .doctor.flow import DELAY_WARNING_THRESHOLD

# A `PipelineLock` row with this prefix has the Unix time at which a subscription was first seen failing.
_FAILING_PREFIX: Final = "failing:"


@dataclass(frozen=True, slots=True)
class FailingSubscription:
    """An enabled subscription that is not being read, with the cause and the fix."""

    pk: int
    public_id: str
    message: str
    fix: str


def find_failing_subscriptions(alias: str, now: datetime) -> list[FailingSubscription]:
    """Return the enabled subscriptions that have an error or that no worker has claimed."""
    overdue_before = now - DELAY_WARNING_THRESHOLD
    rows = TopicSubscription.objects.using(alias).filter(
        ~Q(error="") | Q(next_at__lte=overdue_before), enabled=True
    )
    failing = []
    for row in rows.order_by("pk").only("public_id", "error"):
        if row.error:
            message = f"The topic cannot be read: {escape_unprintable(row.error).rstrip('.')}."
            fix = get_topic_fix(row.error)
        else:
            message = "No worker is reading the topic."
            fix = "Check that a worker is running and that TOPIC_SOURCES includes this kind of broker."
        failing.append(FailingSubscription(row.pk, row.public_id, message, fix))
    return failing


def track_failures(alias: str, failing: Sequence[FailingSubscription], now: datetime) -> datetime | None:
    """Record which subscriptions are failing, and return when the latest of them was first seen to fail."""
    names = [f"{_FAILING_PREFIX}{row.public_id}" for row in failing]
    rows = PipelineLock.objects.using(alias).filter(name__startswith=_FAILING_PREFIX)
    rows.exclude(name__in=names).delete()
    if not names:
        return None
    new_rows = [PipelineLock(name=name, value=int(now.timestamp())) for name in names]
    rows.bulk_create(new_rows, ignore_conflicts=True)
    return datetime.fromtimestamp(max(rows.values_list("value", flat=True), default=now.timestamp()), UTC)
