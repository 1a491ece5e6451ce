"""Who reads a topic: one worker at a time, by a claim that lapses when it dies.

Whoever holds the claim prolongs it with everything it writes. A worker that was frozen finds another claim in
the row, and writes nothing.
"""

from datetime import datetime, timedelta
from typing import Any, Final
from uuid import uuid4

from django.db.models import QuerySet

from ..conf import node_name
from ..db.transactions import db_now
from ..models import TopicSubscription

# So long a topic waits for a worker that died; longer than one reads without writing.
CLAIM: Final = timedelta(seconds=12)
# After a failure.
REST: Final = timedelta(seconds=5)
_LOOKED_AT: Final = 20


class ClaimLostError(Exception):
    """Another worker reads the topic now, or somebody has changed or paused its subscription."""


def claim(alias: str) -> TopicSubscription | None:
    """Take a subscription that nobody reads; None: there is none."""
    now = db_now(alias)
    free = _free(alias, now)
    for key in list(free.order_by("next_at").values_list("pk", flat=True)[:_LOOKED_AT]):
        token = uuid4()
        # Whoever was quicker has moved `next_at`.
        if free.filter(pk=key).update(claim=token, owner=node_name(), next_at=now + CLAIM):
            return TopicSubscription.objects.using(alias).filter(pk=key, claim=token).first()
    return None


def is_any_free(alias: str) -> bool:
    """Whether there is a subscription that nobody reads."""
    return _free(alias, db_now(alias)).exists()


def _free(alias: str, now: datetime) -> QuerySet[TopicSubscription]:
    return TopicSubscription.objects.using(alias).filter(enabled=True, next_at__lte=now)


def held(alias: str, subscription: TopicSubscription) -> QuerySet[TopicSubscription]:
    """Return the row, unless the claim is lost."""
    rows = TopicSubscription.objects.using(alias)
    return rows.filter(pk=subscription.pk, claim=subscription.claim, enabled=True)


def keep(alias: str, subscription: TopicSubscription, **noted: Any) -> None:
    """Prolong the claim, and note something with it. Raises ClaimLostError."""
    if not held(alias, subscription).update(next_at=db_now(alias) + CLAIM, **noted):
        raise ClaimLostError


def release(alias: str, subscription: TopicSubscription, *, error: str = "") -> None:
    """Let others have it: at once, or after a rest if there was an error."""
    next_at = db_now(alias) + (REST if error else timedelta())
    held(alias, subscription).update(claim=None, next_at=next_at, error=error[:80])
