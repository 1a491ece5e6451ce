"""Remove the payloads and responses of the events that are older than PAYLOAD_RETENTION_DAYS.

One scan passes each event once, in key order. It marks the events that are still needed, and a second scan
returns to those. The rows of events, deliveries and attempts stay, and nothing is withdrawn.
"""

from datetime import datetime, timedelta
from functools import partial
from itertools import batched, takewhile

from django.db.models import Exists, F, OuterRef, Q

from ...conf import current
from ...core.states import PENDING
from ...db.keyset import InArray
from ...db.pruning_state import (
    OVERDUE_PAYLOADS_CHECKPOINT,
    PAYLOADS_CHECKPOINT,
    load_checkpoint,
    save_checkpoint,
)
from ...db.transactions import Tx, run_transaction
from ...models import Delivery, Event, ListenerCall
from .erase_events import erase_attempt_data, erase_bodies
from .prune_rows import Batches, OldEvent, PruneRun, delete_outbox_entries


def prune_payloads(run: PruneRun) -> Batches:
    """Continue after the events that earlier runs have reached, up to the first one that is too new."""
    if (cutoff := _get_cutoff(run)) is None:
        return
    last_pk = load_checkpoint(PAYLOADS_CHECKPOINT)
    while True:
        following = Event.objects.filter(pk__gt=last_pk).order_by("pk")
        rows = list(following.values_list("pk", "occurred_at")[: run.batch])
        _remove_payloads(run, [pk for pk, occurred_at in rows if occurred_at <= cutoff], cutoff)
        passed_pks = [pk for pk, _ in takewhile(lambda row: row[1] <= cutoff, rows)]
        last_pk = max(passed_pks, default=last_pk)
        save_checkpoint(PAYLOADS_CHECKPOINT, last_pk)
        if len(passed_pks) < run.batch:
            return
        yield


def prune_overdue_payloads(run: PruneRun) -> Batches:
    """Return to the marked events. An interrupted scan resumes, so that a large backlog cannot stop it."""
    if (cutoff := _get_cutoff(run)) is None:
        return
    last_pk = load_checkpoint(OVERDUE_PAYLOADS_CHECKPOINT) if run.is_continuation else 0
    while True:
        following = Event.objects.filter(is_payload_overdue=True, pk__gt=last_pk).order_by("pk")
        event_pks = list(following.values_list("pk", flat=True)[: run.batch])
        _remove_payloads(run, event_pks, cutoff)
        last_pk = event_pks[-1] if len(event_pks) == run.batch else 0
        save_checkpoint(OVERDUE_PAYLOADS_CHECKPOINT, last_pk)
        if not last_pk:
            return
        yield


def _get_cutoff(run: PruneRun) -> datetime | None:
    days = current().PAYLOAD_RETENTION_DAYS
    return None if days is None else run.now - timedelta(days=days)


def _remove_payloads(run: PruneRun, event_pks: list[int], cutoff: datetime) -> None:
    """Remove the data of these events and their replay copies, and mark those that still need it."""
    if not event_pks:
        return
    copies = Event.objects.filter(InArray(F("replay_of"), event_pks))
    event_pks = [*event_pks, *copies.values_list("pk", flat=True)]
    events = Event.objects.filter(InArray(F("pk"), event_pks))
    finished = events.filter(~_build_needed_filter(run), occurred_at__lte=cutoff, fanned_out_at__isnull=False)
    rows = [OldEvent(*row) for row in finished.values_list(*OldEvent._fields)]
    removable_pks = set(delete_outbox_entries(run, rows))  # An unreachable outbox keeps its entries.
    removable = [row for row in rows if row.pk in removable_pks]
    kept = Event.objects.filter(InArray(F("pk"), set(event_pks) - removable_pks))
    kept.filter(is_payload_overdue=None).update(is_payload_overdue=True)
    deliveries = Delivery.objects.filter(InArray(F("event_id"), removable_pks))
    run.counts["payloads"] += run_transaction(current().DATABASE, partial(_remove_bodies, removable))
    for delivery_pks in batched(deliveries.values_list("pk", flat=True), run.batch, strict=False):
        run_transaction(current().DATABASE, partial(erase_attempt_data, delivery_ids=delivery_pks))
    events.filter(InArray(F("pk"), removable_pks), is_payload_overdue=True).update(is_payload_overdue=None)


def _build_needed_filter(run: PruneRun) -> Q:
    """A replay copy is sent with its original's payload. A finished delivery can be leased for a resend."""
    active = Delivery.objects.filter(Q(state=PENDING) | Q(lease_until__gte=run.now))
    has_active_delivery = Exists(active.filter(event_id=OuterRef("pk")))
    has_active_copy = Exists(Event.objects.filter(has_active_delivery, replay_of=OuterRef("pk")))
    is_delayed = Q(deliver_at__gt=run.now, cancelled_at=None)
    has_call = Exists(ListenerCall.objects.filter(event_id=OuterRef("public_id")))
    return Q(has_active_delivery) | Q(has_active_copy) | is_delayed | Q(has_call)


def _remove_bodies(events: list[OldEvent], tx: Tx) -> int:
    return erase_bodies(tx, [event.pk for event in events])
