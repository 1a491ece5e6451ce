"""Emit another event if the `post_save` receivers of a committed save have changed its data.

They can do that without a signal, for example with `update()` or by clearing a cache, so each row is
serialized again. Only a row whose data differs is locked.
"""

from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Self

from ..core.events.changed_fields import PREVIOUS, has_changed, has_lasting_change
from ..core.json.numbers import loads_exact
from ..db.schemas import activate_tenant
from ..db.transactions import open_cursor
from ..models import OutboxEntry
from ..pipeline.emitting.sequences import base_model
from . import observers
from .affected import record_changes
from .bindings import DELETED, UPDATED, registry
from .changes import build_recheck
from .contexts import run_with_variables
from .entries import Entry
from .instances import load_row
from .outbox import writes_after_commit
from .recording import Change, log_lost_change, write_transition
from .related_saves import RelatedWrite
from .snapshots import EXCLUDED, Snapshot, get_audience, has_moved, take_snapshot, to_json
from .transactions import ensure_transaction

_FIND_LAST_POSITION: Final = "SELECT MAX(id) FROM webhooks_app_outboxentry"
_LIST_LATER_EVENTS: Final = """
    SELECT row_key, event_id
    FROM webhooks_app_outboxentry
    WHERE id > %s
    ORDER BY id
"""


@dataclass(slots=True)
class FollowUp:
    """The comparison after one save.

    Attributes:
        reports: The last state that this connection has reported for each row, also in the receivers.
        keys: The rows that the save itself has affected.
        position: The last outbox entry while those rows were locked. Another connection's events for them
            follow it. It is None if there is nothing to look up.
    """

    reports: observers.Reports
    related: list[RelatedWrite]
    using: str
    keys: list[Hashable]
    position: int | None = None

    @classmethod
    def start(cls, reports: observers.Reports, related: list[RelatedWrite], using: str) -> Self:
        """Call this when the save's events have been written, before the commit."""
        observers.publish(using)
        keys = [key for key, (entry, _) in reports.items() if entry.binding.reacts_to(UPDATED)]
        follow_up = cls(reports, related, using, keys)
        if keys and not writes_after_commit(using):
            with open_cursor(using) as tx:
                tx.execute(_FIND_LAST_POSITION)
                follow_up.position = tx.fetchone()[0] or 0
        return follow_up

    def finish(self) -> None:
        """Compare the rows, and report those that the receivers have attached the saved row to."""
        found = [change for write in self.related for change in write.find_changes(is_exact=False)]
        by_key = {self._find_key(change): change for change in found}
        keys = [key for key in dict.fromkeys([*self.keys, *by_key]) if key in self.reports]
        last_events = self._list_last_events() if keys else {}
        for key in keys:
            entry, active_tenant = self.reports[key]
            try:
                with activate_tenant(active_tenant, self.using):
                    run_with_variables(entry.variables, partial(self._compare, entry, last_events))
            except Exception as error:  # The save has succeeded.
                log_lost_change(build_recheck(entry.binding, entry.pk), error)
        if others := [change for key, change in by_key.items() if key not in self.reports]:
            with ensure_transaction(self.using):
                record_changes(others, self.using)

    def _find_key(self, change: Change) -> Hashable:
        """Return the key of a row's report. A proxy or a child model can have emitted in its place."""
        base = base_model(change.binding.model)
        for binding in (change.binding, *registry.values()):
            key = binding.identify_row(change.pk, self.using)
            report = self.reports.get(key) if base_model(binding.model) is base else None
            if report and report.entry.stands_for(change.binding, any_table=True):
                return key
        return change.binding.identify_row(change.pk, self.using)

    def _list_last_events(self) -> dict[str, str]:
        if self.position is None:
            return {}
        with open_cursor(self.using) as tx:
            tx.execute(_LIST_LATER_EVENTS, [self.position])
            return dict(tx.fetchall())

    def _compare(self, entry: Entry, last_events: dict[str, str]) -> None:
        binding = entry.binding
        if entry.is_deleted or not binding.reacts_to(UPDATED):
            return
        row_key = binding.get_row_key(entry.pk, self.using)
        first = None
        if last_events.get(row_key) in (None, entry.event_id):
            with suppress(Exception):  # The serializer can need a transaction.
                first = self._take_snapshot(entry)
                if first is None or not _differs(entry.snapshot, first):
                    return
        with ensure_transaction(self.using):
            row = load_row(binding.model, entry.pk, self.using, lock=True)
            current = self._take_snapshot(entry)
            if row is None or current is None:
                return
            known = self._read_last_event(entry, row_key, current) or entry.snapshot
            if _differs(known, current) and _differs(known, current, first or self._take_snapshot(entry)):
                change = build_recheck(binding, entry.pk)
                change = replace(change, attributes=entry.attributes, variables=entry.variables)
                write_transition(change, row, known, self.using)

    def _take_snapshot(self, entry: Entry) -> Snapshot | None:
        """Serialize the stored row as for `entry`. Return None if it has been deleted."""
        binding = entry.binding
        row = load_row(binding.model, entry.pk, self.using)
        if row is None:
            return None
        types = binding.events.values()
        return take_snapshot(
            binding, row, self.using, types, attributes=entry.attributes, occasion=entry.occasion
        )

    def _read_last_event(self, entry: Entry, row_key: str, current: Snapshot) -> Snapshot | None:
        """Return what another connection has reported since `entry`, if anything."""
        if self.position is None:
            return None
        events = OutboxEntry.objects.using(self.using).filter(pk__gt=self.position, row_key=row_key)
        event = events.order_by("pk").last()
        if event is None or event.event_id == entry.event_id or not event.body:
            return None
        if event.type == entry.binding.events.get(DELETED):
            return EXCLUDED
        template = current.draft or entry.snapshot.draft
        if template is None:
            return None
        data = loads_exact(bytes(event.body))["data"]
        if entry.binding.include_previous and isinstance(data, dict):
            data.pop(PREVIOUS, None)
        names = ("tenant_id", "identity_id", "environment", "channels")
        draft = replace(template, data=data, **{name: getattr(event, name) for name in names})
        return Snapshot(True, draft, draft.tenant_id or "", data, passwords=current.passwords)


def _differs(known: Snapshot, current: Snapshot, again: Snapshot | None = None) -> bool:
    """With `again`, another snapshot of the same state, ignore the values that differ in each one."""
    if known.is_included != current.is_included or has_moved(known, current):
        return True
    if known.draft is None or current.draft is None:
        return False
    if get_audience(known.draft) != get_audience(current.draft) or known.passwords != current.passwords:
        return True
    if again is None or again.draft is None:
        return has_changed(known.draft.data, current.draft.data, ())
    return has_lasting_change(
        to_json(known.draft.data), to_json(current.draft.data), to_json(again.draft.data)
    )
