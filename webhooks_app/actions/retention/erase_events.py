"""Taking the payloads of events out of the delivery database: bodies, what receivers answered, and digests.

Lock order: events, then the state rows of their endpoints, then deliveries, then attempts. Whoever sends a
body has claimed a delivery before it read the body: what is claimed while the bodies go is `busy`, and what
came of it is forgotten once the claim is over.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from django.db.models import F

from ...core.states import DEAD_LETTERED
from ...db.keyset import Among
from ...db.transactions import Tx
from ...models import Attempt, Delivery, Event, Evidence
from ...pipeline.ending import end_unsent
from ...pipeline.states import lock_states
from ...pipeline.work import Ended
from ..deliveries.eligible import has_payload

ERROR = "event_unavailable"


@dataclass(frozen=True, slots=True)
class Target:
    """An event whose payload is to go. `is_away`: its outbox entry cannot be reached, so it stays known."""

    id: int
    is_away: bool = False


@dataclass(slots=True)
class Erased:
    """What was done: payloads removed, deliveries ended, and those that are being sent just now."""

    payloads: int = 0
    ended: list[Ended] = field(default_factory=list)
    busy: list[int] = field(default_factory=list)


def erase_events(tx: Tx, targets: Sequence[Target], now: datetime) -> Erased:
    """Remove bodies, replies and digests of these events, and end their open deliveries.

    A delivery that is being sent ends with its request, or when it comes due again.
    """
    keys = [target.id for target in targets]
    payloads = _drop(tx, [target.id for target in targets if not target.is_away])
    _end_fan_out(tx, keys, now)
    deliveries = Delivery.objects.using(tx.alias).filter(event_id__in=keys)
    erased = _forget(tx, list(deliveries.values_list("pk", "endpoint_id")), now)
    erased.payloads = payloads
    return erased


def forget_deliveries(tx: Tx, delivery_ids: Collection[int], now: datetime) -> Erased:
    """End what is open of these deliveries, whose events have no body any more, and forget their evidence."""
    deliveries = Delivery.objects.using(tx.alias).filter(Among(F("pk"), delivery_ids))
    return _forget(tx, list(deliveries.values_list("pk", "endpoint_id")), now)


def _drop(tx: Tx, event_ids: Collection[int]) -> int:
    events = Event.objects.using(tx.alias).filter(pk__in=event_ids)
    Evidence.objects.using(tx.alias).filter(event_id__in=events.values("public_id")).update(salt=None)
    return events.filter(has_payload()).update(body=None, outbox_alias=None, outbox_id=None)


def _end_fan_out(tx: Tx, event_ids: Collection[int], now: datetime) -> None:
    """Let no more endpoints have these events."""
    events = Event.objects.using(tx.alias).filter(pk__in=event_ids, fanned_out_at__isnull=True)
    events.update(fanned_out_at=now)


def _forget(tx: Tx, rows: Sequence[tuple[int, int]], now: datetime) -> Erased:
    """Do what there is to do about deliveries (key, endpoint's key)."""
    if not rows:
        return Erased()
    deliveries = sorted(delivery_id for delivery_id, _ in rows)
    lock_states(tx, {endpoint_id for _, endpoint_id in rows})
    busy = _lock_deliveries(tx, deliveries, now)
    ended, _ = end_unsent(tx, deliveries, now, state=DEAD_LETTERED, error=ERROR)
    _fence(tx, deliveries, now)
    _forget_evidence(tx, deliveries)
    return Erased(ended=ended, busy=busy)


def _lock_deliveries(tx: Tx, delivery_ids: Sequence[int], now: datetime) -> list[int]:
    """Lock these rows; return those that somebody is sending."""
    condition, ids = tx.dialect.among("id", delivery_ids)
    tx.execute(
        f"""SELECT id, COALESCE(lease_until >= %s, FALSE) FROM webhooks_app_delivery
        WHERE {condition} ORDER BY id {tx.dialect.lock_row}""",
        [tx.dialect.time(now), *ids],
    )
    return [delivery_id for delivery_id, is_leased in tx.rows() if is_leased]


def _fence(tx: Tx, delivery_ids: Sequence[int], now: datetime) -> None:
    """Take lapsed claims of ended deliveries away: a worker that wakes up is not to record its reply."""
    expired = Delivery.objects.using(tx.alias).filter(Among(F("pk"), delivery_ids), lease_until__lt=now)
    expired.update(lease_token=None, lease_until=None)


def _forget_evidence(tx: Tx, delivery_ids: Sequence[int]) -> None:
    """A receiver may have answered with what it was sent, and a digest tells who guesses right."""
    selected = Among(F("delivery_id"), delivery_ids)
    attempts = Attempt.objects.using(tx.alias).filter(selected)
    attempts.update(reply_body=b"", reply_headers=[], body_sha256=None, signature="")
    Evidence.objects.using(tx.alias).filter(selected, salt__isnull=False).update(salt=None)
