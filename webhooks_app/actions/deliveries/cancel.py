"""Cancel: open deliveries end unsent; they can be replayed like any other that ended."""

import time
from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from django.db import transaction
from django.db.models import Q, QuerySet

from ... import conf
from ...core.states import CANCELLED, PENDING, State
from ...db import transactions
from ...db.transactions import reading
from ...exceptions import Conflict
from ...models import Delivery, Endpoint
from ...pipeline import announce, publisher
from ...pipeline.ending import end_unsent
from ..access import audit
from ..access.actor import WEBHOOKS_MANAGE, Actor, require
from ..access.audit import lock_state, locked
from ..access.visible import get_delivery

BATCH = 500


@dataclass(frozen=True, slots=True)
class End:
    """How deliveries end: their state, and the error code that says why; "" leaves the last one."""

    state: State
    error: str = ""


def end_open(alias: str, endpoint_id: int, end: End, *, only: Collection[int] | None = None) -> int:
    """End up to 500 open deliveries of an endpoint in one transaction, those with a live lease excepted.

    Args:
        only: keys of the deliveries meant; None = any.

    Returns:
        How many were ended.
    """
    chosen = Q() if only is None else Q(pk__in=only)
    with transaction.atomic(using=alias):
        lock_state(alias, endpoint_id)
        now = transactions.db_now(alias)
        batch = open_rows(alias, endpoint_id).filter(chosen, unleased(now)).values_list("pk", flat=True)
        return end_rows(alias, list(batch[:BATCH]), end, now)


def open_rows(alias: str, endpoint_id: int) -> QuerySet[Delivery]:
    """Return the open deliveries of an endpoint, in the order in which an index has them.

    For the first few in another order, or in none, databases may read the whole table.
    """
    rows = Delivery.objects.using(alias).filter(endpoint_id=endpoint_id, state=PENDING)
    return rows.order_by("priority", "due_at", "id")


def end_rows(alias: str, keys: Collection[int], end: End, now: datetime) -> int:
    """End open deliveries that nobody sends, and return how many; their endpoints' state rows are locked."""
    with reading(alias) as tx:
        ended, _ = end_unsent(tx, keys, now, state=end.state, error=end.error)
    publisher.wake_on_commit(alias)
    transaction.on_commit(lambda: announce.ended(ended, now), using=alias, robust=True)
    return len(ended)


def unleased(now: datetime) -> Q:
    """Return the condition that nobody is sending the delivery at `now`."""
    return Q(lease_until__isnull=True) | Q(lease_until__lt=now)


def is_leased(row: Delivery, now: datetime) -> bool:
    """Whether somebody is sending the delivery at `now`."""
    return row.lease_until is not None and row.lease_until >= now


def in_flight() -> Conflict:
    """Return the error for a delivery that somebody is sending."""
    return Conflict(
        "the delivery is currently being sent",
        code="delivery_in_flight",
        fix="Retry the request in a minute.",
    )


END = End(CANCELLED)
# A caller waits for this; it cancels some ten thousands.
PATIENCE = 5.0


def cancel(actor: Actor, delivery: Delivery) -> Delivery:
    """End one open delivery as `cancelled`.

    Raises:
        Conflict: `delivery_in_flight` while a request of it runs, `delivery_ended` when it is not open.
        NotFound: `delivery_not_found`.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    alias = conf.current().DATABASE
    endpoint = get_delivery(actor, delivery.public_id).endpoint
    with locked(actor, endpoint) as (fresh, _):
        row = get_delivery(actor, delivery.public_id)
        now = transactions.db_now(alias)
        if row.state != PENDING:
            raise Conflict(
                f"the delivery has already finished as {row.state}",
                code="delivery_ended",
                fix="Only pending deliveries can be cancelled.",
            )
        if is_leased(row, now):
            raise in_flight()
        end_rows(alias, [row.pk], END, now)
        audit.record(actor, "delivery.cancelled", fresh, details={"delivery": row.public_id}, now=now)
    return get_delivery(actor, delivery.public_id)


@dataclass(frozen=True, slots=True)
class Cancelled:
    """How many deliveries were cancelled, and whether none is left but those that are being sent."""

    count: int
    finished: bool


def cancel_open(actor: Actor, endpoint: Endpoint, *, max_seconds: float = PATIENCE) -> Cancelled:
    """End the endpoint's open deliveries as `cancelled`, in batches; those that are being sent excepted.

    Repeat it when it is not finished: it goes on where it stopped.

    Raises:
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    alias = conf.current().DATABASE
    with locked(actor, endpoint) as (fresh, _):
        audit.record(actor, "webhook.deliveries_cancelled", fresh)
    until, count = time.monotonic() + max_seconds, 0
    while True:
        ended = end_open(alias, endpoint.pk, END)
        count += ended
        if ended < BATCH or time.monotonic() > until:
            return Cancelled(count, finished=ended < BATCH)
