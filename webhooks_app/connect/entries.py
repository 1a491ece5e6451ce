"""Remember what receivers know of each row that the current transaction has changed."""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ..core.events.context import NO_CONTEXT, EventContext
from ..db.schemas import get_schema
from ..pipeline.emitting.sequences import base_model
from .attributes import NO_ATTRIBUTES, Attributes
from .bindings import Binding
from .contexts import Variables
from .history import TransactionHistory
from .instances import load_row
from .relations import get_concrete_model
from .snapshots import EXCLUDED, Occasion, Snapshot, take_snapshot


@dataclass(slots=True)
class Entry:
    """The state of a row as receivers know it, and the event that reports this state, if any.

    Attributes:
        variables: The context variables with which the row was serialized.
        before: The row before an "updated" event, if that is known.
        event_id: The ID of the outbox entry whose data can still be replaced, if there is one.
        context: The values that the contexts of all the event's writes share.
        is_stale: Whether a relation changed after the data was serialized. This applies only to an event that
            is written after the commit, which then serializes the row again.
        is_deleting: Whether Django is deleting the row. The snapshot is then that of the deletion's event.
        may_be_outdated: Whether another transaction can have reported the row since that snapshot.
        follows_shared_write: Whether the snapshot can include an earlier write through an anchor.
        is_deleted: Whether the deletion has ended. After a soft deletion, the row is still stored.
        is_removed: Whether Django's `delete()` has removed the row.
    """

    binding: Binding
    pk: Any
    snapshot: Snapshot
    type: str | None = None
    attributes: Attributes = NO_ATTRIBUTES
    variables: Variables = field(default_factory=dict)
    before: Snapshot | None = None
    event_id: str | None = None
    context: EventContext = NO_CONTEXT
    is_stale: bool = False
    occasion: Occasion = Occasion.OTHER
    is_deleting: bool = False
    may_be_outdated: bool = False
    follows_shared_write: bool = False
    is_deleted: bool = False
    is_removed: bool = False

    @property
    def lacks_tenant(self) -> bool:
        """Whether the row has no tenant yet, although its binding reads one."""
        return self.binding.has_tenant and self.snapshot.tenant == ""

    def stands_for(self, binding: Binding, *, any_table: bool) -> bool:
        """Return whether the entry also counts for another binding of its row. See `find_last_entry()`."""
        is_same_table = get_concrete_model(self.binding.model) is get_concrete_model(binding.model)
        return is_same_table or (any_table and self.type in binding.events.values())

    def take_new_snapshot(self, using: str) -> Snapshot:
        """Serialize the stored row again, for the entry's event."""
        row = load_row(self.binding.model, self.pk, using)
        if row is None or self.type is None:
            return EXCLUDED
        return take_snapshot(
            self.binding, row, using, [self.type], attributes=self.attributes, occasion=self.occasion
        )


_history: TransactionHistory[Entry] = TransactionHistory()


def remember(entry: Entry, using: str) -> None:
    """Make `entry` the last one of its row."""
    _history.add(using, _build_key(entry.binding, entry.pk, using), entry)


def list_entries(binding: Binding, pk: Any, using: str) -> Iterator[Entry]:
    """Return a row's entries, newest first, including those of its parent and child models."""
    return _history.newest_first(using, _build_key(binding, pk, using))


def find_last_entry(binding: Binding, pk: Any, using: str, *, any_table: bool = False) -> Entry | None:
    """With `any_table`, include the events that a parent or child model emitted in place of `binding`."""
    entries = list_entries(binding, pk, using)
    return next((entry for entry in entries if entry.stands_for(binding, any_table=any_table)), None)


def has_open_event(binding: Binding, pk: Any, using: str) -> bool:
    """Return whether the row has an event in this transaction that a relation change would update."""
    last = find_last_entry(binding, pk, using, any_table=True)
    return last is not None and last.event_id is not None


def _build_key(binding: Binding, pk: Any, using: str) -> Hashable:
    """Return a key that identifies a row regardless of the class through which it was loaded."""
    return base_model(binding.model), pk, get_schema(binding.model, using)
