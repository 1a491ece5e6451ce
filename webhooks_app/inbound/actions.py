"""What people do with webhooks that providers sent: have them processed again, and erase them."""

from collections.abc import Mapping
from typing import Final

from django.db import transaction
from django.db.models import QuerySet

from .. import conf
from ..actions.access import audit
from ..actions.access.actor import CHANGE_INBOUND, Actor, require_django, require_operator
from ..db import transactions
from ..exceptions import Conflict
from ..models import InboundEvent
from ..pipeline import publisher

State = InboundEvent.State
ERASED: Final = "erased"


def process_again(actor: Actor, event: InboundEvent) -> None:
    """Let the handlers have an event once more, at once.

    Raises:
        Conflict: it is still to be processed, or its body is erased.
        PermissionDenied: the actor is not the operator; staff need Django's `change_inboundevent`.
    """
    _require(actor)
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        now = transactions.db_now(alias)
        ended = InboundEvent.objects.using(alias).filter(pk=event.pk, body__isnull=False)
        again = ended.exclude(state=State.PENDING).update(
            state=State.PENDING, attempts=0, next_at=now, finished_at=None, error=""
        )
        if not again:
            raise Conflict(
                "it is still to be processed, or its body is erased",
                fix="Only what has ended and has a body can be processed again.",
            )
        _note(actor, event, "processed_again")
        publisher.wake_on_commit(alias, publisher.RUN_JOBS)


def erase_body(actor: Actor, event: InboundEvent) -> None:
    """Remove what the provider sent; that there was such an event stays known, so it is not taken anew.

    What is not processed yet never will be. Raises PermissionDenied as `process_again` does.
    """
    _require(actor)
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        if _erase(alias, InboundEvent.objects.using(alias).filter(pk=event.pk)):
            _note(actor, event, ERASED)


def events_with(alias: str, labels: Mapping[str, str]) -> QuerySet[InboundEvent]:
    """Return what an erasure by these labels means: what providers send has no label but its tenant."""
    rows = InboundEvent.objects.using(alias)
    return rows.filter(**labels, body__isnull=False) if labels.keys() == {"tenant_id"} else rows.none()


def erase_some(alias: str, rows: QuerySet[InboundEvent], most: int) -> int:
    """Erase up to so many of these; return how many there were."""
    keys = list(rows.order_by("pk").values_list("pk", flat=True)[:most])
    return _erase(alias, InboundEvent.objects.using(alias).filter(pk__in=keys)) if keys else 0


def _erase(alias: str, rows: QuerySet[InboundEvent]) -> int:
    now = transactions.db_now(alias)
    rows.filter(state=State.PENDING).update(
        state=State.FAILED, error=ERASED, claim=None, next_at=None, finished_at=now
    )
    return rows.filter(body__isnull=False).update(body=None, headers={})


def _require(actor: Actor) -> None:
    require_operator(actor)
    require_django(actor, {CHANGE_INBOUND})


def _note(actor: Actor, event: InboundEvent, what: str) -> None:
    details = {"provider": event.provider, "id": event.event_id}
    audit.record(actor, f"inbound_event.{what}", event.tenant_id or None, details=details)
