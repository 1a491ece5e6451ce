"""Remember the writes that also affect connected rows which the transaction cannot see yet.

Another transaction can attach an order to a customer without writing that customer. Neither transaction then
sees the other's write, so they must meet at a lock. A write therefore locks its *anchor*: the written row if
it is shared, and otherwise its parent on the path, such as the customer of an address.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from django.core.exceptions import ObjectDoesNotExist
from django.db.models import Model, QuerySet

from ..db.schemas import get_active_tenant
from . import locks
from .bindings import UPDATED, Binding
from .history import TransactionHistory
from .instances import build_key_filters, group_keys
from .recording import Change, build_change
from .relations import LinkWatch, RowWatch, Watch

# The values of some columns of related rows, by primary key.
type OldRows = Mapping[Any, Mapping[Any, Any]]


class Anchor(NamedTuple):
    """A step of a path, with the lookup that leads to it from the connected model."""

    model: type[Model]
    prefix: str


@dataclass(slots=True)
class SharedWrite:
    """A transaction's writes through one watch.

    Attributes:
        change: The change of each connected row that is attached to an anchor, apart from its primary key.
        pks: The primary keys of the anchors.
        old_rows: The written rows as they were before, as far as that is needed and known.
    """

    watch: Watch
    anchor: Anchor
    change: Change
    active_tenant: Any
    pks: set[Any]
    old_rows: OldRows = field(default_factory=dict)

    def select_attached(self, using: str) -> list[QuerySet[Any]]:
        """Return the rows that are attached to the anchors, including those that a manager hides."""
        model, prefix = self.anchor
        rows: QuerySet[Any] = QuerySet(self.change.binding.model, using=using)
        return [rows.filter(keys) for keys in build_key_filters(model, self.pks, using, prefix=prefix)]

    def list_connected(self, pks: Collection[Any], using: str) -> list[Any]:
        """Return those of the primary keys that the connected model's manager does not hide."""
        binding = self.change.binding
        parts = [
            binding.select_rows(using).filter(keys) for keys in build_key_filters(binding.model, pks, using)
        ]
        return [pk for rows in parts for pk in rows.order_by("pk").values_list("pk", flat=True)]


# None marks the point up to which the writes have had their turn.
_writes: TransactionHistory[SharedWrite | None] = TransactionHistory()


def list_anchors(binding: Binding) -> set[Anchor]:
    """Return the steps of the binding's paths that a write can lock."""
    watches = binding.watches if binding.reacts_to(UPDATED) else []
    shared = {
        Anchor(watch.model, watch.prefix) for watch in watches if watch.is_shared and watch.includes_saves
    }
    return shared | {Anchor(watch.parent, watch.parent_prefix) for watch in watches if watch.parent}


def locks_anchors(binding: Binding, using: str) -> bool:
    """Return whether the writes of the binding's related rows must be noted."""
    return binding.reacts_to(UPDATED) and locks.takes_turns(using)


def locks_parents(binding: Binding, watch: Watch, using: str) -> bool:
    """Return whether a save or an insertion of the watch's rows locks their parents."""
    return watch.parent is not None and not watch.is_shared and locks_anchors(binding, using)


def find_parent_keys(watch: Watch, pks: Collection[Any], using: str) -> dict[Any, set[Any]]:
    """Return the keys of the rows at the previous step of the path, for each of these rows or links."""
    if isinstance(watch, LinkWatch):
        links: QuerySet[Any] = QuerySet(watch.model, using=using)
        return group_keys(links, pks, by="pk", value=f"{watch.foreign_key.name}__pk")
    step = watch.prefix.removeprefix(watch.parent_prefix)
    return group_keys(QuerySet(watch.parent, using=using), pks, by=f"{step}pk", value="pk")


def list_parent_keys(watch: Watch, pks: Collection[Any], using: str) -> set[Any]:
    """Return all keys in the result of `find_parent_keys()`."""
    return set().union(*find_parent_keys(watch, pks, using).values())


def note_updates(binding: Binding, watch: Watch, old_rows: OldRows, using: str) -> None:
    """Note that shared rows have changed, before their connected rows are looked up. Others are ignored."""
    if watch.is_shared:
        _note(
            binding, watch, Anchor(watch.model, watch.prefix), old_rows.keys(), old_rows=old_rows, using=using
        )


def note_parents(
    binding: Binding, watch: Watch, pks: Collection[Any], using: str, *, old_rows: OldRows = frozendict()
) -> None:
    """Note that rows or links below these parents change, before their connected rows are looked up."""
    if watch.parent is not None:
        _note(binding, watch, Anchor(watch.parent, watch.parent_prefix), pks, old_rows=old_rows, using=using)


def _note(
    binding: Binding, watch: Watch, anchor: Anchor, pks: Collection[Any], *, old_rows: OldRows, using: str
) -> None:
    keys = set(pks) - {None}
    if keys and locks_anchors(binding, using):
        locks.note_moment(using)
        kept = old_rows if binding.needs_state(watch) else {}
        change = build_change(binding, watch, None)
        _writes.add(using, None, SharedWrite(watch, anchor, change, get_active_tenant(using), keys, kept))


def prepare_deletion(watches: list[tuple[Binding, Watch]], pks: Collection[Any], using: str) -> None:
    """Note the anchors of related rows that are about to be deleted. Afterwards, they cannot be found."""
    for binding, watch in watches:
        if watch.parent is not None and locks_anchors(binding, using):
            note_parents(binding, watch, list_parent_keys(watch, pks, using), using)


def has_writes(using: str) -> bool:
    """Return whether any write is waiting for its turn."""
    return next(_writes.newest_first(using, None), None) is not None


def list_writes(using: str) -> list[SharedWrite]:
    """Return the writes that are waiting for their turn, merged for each watch and anchor."""
    merged: dict[object, SharedWrite] = {}
    old_rows: dict[object, dict[Any, Mapping[Any, Any]]] = {}
    for write in _writes.newest_first(using, None):
        if write is None:
            break
        key = (write.change.binding, write.watch, write.anchor, id(write.active_tenant))
        rows = old_rows.setdefault(key, {})
        empty = SharedWrite(write.watch, write.anchor, write.change, write.active_tenant, set(), rows)
        merged.setdefault(key, empty).pks.update(write.pks)
        for pk, values in write.old_rows.items():
            rows[pk] = {**rows.get(pk, {}), **values}
    return list(merged.values())


def clear_writes(using: str) -> None:
    """Note that the waiting writes have had their turn."""
    _writes.add(using, None, None)


def restore_related_rows(row: Model, writes: Collection[SharedWrite]) -> bool:
    """Give the single objects on a row's paths the values that preceded `writes`. Return whether any had."""
    is_restored = False
    for write in sorted(writes, key=lambda write: write.watch.prefix.count("__")):
        if write.old_rows and isinstance(write.watch, RowWatch):
            for related in _follow_path(row, write.watch.path):
                values = write.old_rows.get(getattr(related, write.watch.model._meta.pk.attname), {})
                for column, value in values.items():
                    setattr(related, column.attname, value)
                    is_restored = True
    return is_restored


def _follow_path(row: Any, path: str) -> Iterator[Model]:
    for name in path.split("__"):
        try:
            row = getattr(row, name)
        except ObjectDoesNotExist:
            return
        if not isinstance(row, Model):
            return
    yield row
