"""Follow a statement that assigns columns of many rows, and queue a change for each row whose event differs.

A column that an event is known to show only has to change. For one that the project's code may read, the
connected row is serialized before and after the statement.
"""

import logging
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final

from django.db import connections
from django.db.models import ExpressionWrapper, Model, QuerySet

from ..core.json import strict_json
from ..db.late_begin import begin_with_next_query
from ..exceptions import OutboxError
from ..pipeline.emitting.emit import to_json_value
from ..runtime.logs import LogLimiter
from . import collectors, judged_rows, locks, observers, shared_rows
from .affected import (
    find_parents,
    prepare_changes,
    prepare_destinations,
    record_changes,
)
from .attributes import NO_ATTRIBUTES
from .bindings import UPDATED, Binding, get_bindings, get_watches, select_emitting
from .changes import RECEIVER_CHANGES
from .columns import differs, find_read_columns, may_change, split_columns
from .instances import build_key_filters, for_each_row, load_row, read_fields
from .link_receivers import is_announced
from .recipients import list_ambient_arguments
from .recording import Change, build_change
from .relations import LinkWatch, Watch, get_concrete_model, list_compared_fields
from .snapshots import Occasion, get_audience, suppress_serializer_errors, take_snapshot

logger = logging.getLogger("webhooks_app.pipeline")

# A transaction keeps each changed row in memory until it ends.
MAX_ROWS: Final = 100_000
# A warning is logged once this many rows have been serialized for columns that never altered their events.
MAX_NEEDLESS_ROWS: Final = 100
# The value of a column that differs between the rows, and that no expression describes.
UNKNOWN: Final = sentinel("UNKNOWN")
_warnings = LogLimiter(seconds=math.inf)

# The values of some of a row's columns.
type Row = dict[Any, Any]


@dataclass(slots=True)
class _Target:
    """The connected rows of one binding that the written rows are, or belong to through `watch`.

    Attributes:
        certain: The columns whose change alters the event.
        uncertain: The columns whose change may do that.
        parents: The connected rows of each written row before the statement, by the latter's key.
        digests: The result of `_digest()` for the connected rows that an uncertain column can affect.
        anchors: The parents on the path that each written row had before the statement, if they are locked.
    """

    binding: Binding
    watch: Watch | None
    certain: set[Any]
    uncertain: set[Any]
    parents: dict[Any, set[Any]] = field(default_factory=dict)
    digests: dict[Any, object] = field(default_factory=dict)
    anchors: dict[Any, set[Any]] = field(default_factory=dict)

    @property
    def columns(self) -> set[Any]:
        return self.certain | self.uncertain

    @property
    def key(self) -> Any:
        """The primary key of the table that the target is about, which can be an inherited one."""
        return (self.watch or self.binding).model._meta.pk


def list_table_watches(model: type[Model], using: str) -> list[tuple[Binding, Watch]]:
    """Return the watches that a bulk write of a model concerns, in its own table and the inherited ones."""
    table = get_concrete_model(model)
    return [
        (binding, watch)
        for owner in (table, *table._meta.all_parents)
        for binding, watch in get_watches(owner, written_as=model)
        if watch.includes_saves and not is_announced(watch, using)
    ]


def _list_targets(model: type[Model], assigned: set[Any], using: str) -> list[_Target]:
    generated = {column for column in model._meta.concrete_fields if column.generated}
    own = select_emitting((binding, UPDATED) for binding in get_bindings(model))
    targets = []
    for binding, watch in [*((binding, None) for binding, _ in own), *list_table_watches(model, using)]:
        columns = (assigned - binding.ignored_in_bulk) & set((watch or binding).model._meta.concrete_fields)
        if columns:
            columns |= generated - binding.ignored_in_bulk
        target = _Target(binding, watch, *_split_columns(binding, watch, columns))
        if target.columns:
            targets.append(target)
    return targets


def _split_columns(binding: Binding, watch: Watch | None, columns: set[Any]) -> tuple[set[Any], set[Any]]:
    if watch is None:
        return split_columns(binding, "", columns)
    if isinstance(watch, LinkWatch):
        keys = {column for column in columns if column.name in watch.foreign_key_names}
        read = find_read_columns(binding)
        return keys, (columns & read.on_any_path if read else columns) - keys
    if compared := list_compared_fields(watch):
        columns &= compared
        if watch.is_for_tenant or not watch.child:
            return columns, set()
    return split_columns(binding, watch.path, columns)


class BulkUpdate:
    """One statement that assigns `values`, by field, to existing rows. It is false if it can emit nothing.

    Args:
        is_cascade: Whether a deletion causes the statement. The project then expects neither the serializer's
            errors nor a limit.
    """

    def __init__(
        self, model: type[Model], values: Mapping[Any, Any], using: str, *, is_cascade: bool = False
    ) -> None:
        self.model = model
        self._values = values
        self._using = using
        self._is_cascade = is_cascade
        self._targets = _list_targets(model, set(values), using)
        self._columns = {column for target in self._targets for column in target.columns}
        self._rows: dict[Any, Row] = {}
        self._new_keys: dict[Any, Row] = {}

    def __bool__(self) -> bool:
        return bool(self._targets)

    @property
    def pks(self) -> Collection[Any]:
        """The primary keys of the rows that `lock()` has found."""
        return self._rows.keys()

    def lock(self, rows: QuerySet[Any]) -> None:
        """Lock and read rows that the statement writes.

        Raises:
            OutboxError: There are too many rows.
        """
        begin_with_next_query(self._using)
        stored = [*{self.model._meta.pk, *(target.key for target in self._targets), *self._columns}]
        can_skip_keys = connections[self._using].features.has_select_for_no_key_update
        found = rows.select_for_update(no_key=can_skip_keys).order_by(self.model._meta.pk.attname)
        found = found.values_list(*(key.attname for key in stored))
        for values in found if self._is_cascade else found[: MAX_ROWS + 1]:
            row = dict(zip(stored, values, strict=True))
            self._rows[row[self.model._meta.pk]] = row
        self._require_limit(len(self._rows), self.model)

    def compute_keys(self, rows: QuerySet[Any], *, primary_keys: Collection[Any] = ()) -> None:
        """Evaluate the expressions for the keys whose new values are needed before the statement runs.

        Args:
            rows: A queryset that includes the locked rows, and has the statement's annotations.
        """
        foreign_keys = {
            target.watch.foreign_key
            for target in self._targets
            if target.watch and self._needs_destination(target)
        }
        expressions = {
            key: ExpressionWrapper(value, key)
            for key in {*primary_keys, *foreign_keys}
            if hasattr(value := self._values[key], "resolve_expression")
        }
        for keys in build_key_filters(self.model, self.pks, self._using) if expressions else ():
            for pk, *values in rows.filter(keys).order_by().values_list("pk", *expressions.values()):
                self._new_keys[pk] = dict(zip(expressions, values, strict=True))

    def predict(self, pk: Any, column: Any) -> Any:
        """Return the value that the statement assigns to a key of one row, or UNKNOWN."""
        value = self._new_keys.get(pk, self._values).get(column, self._values[column])
        return value if value is UNKNOWN or value is None else column.to_python(value)

    def leave_out(self, pks: Collection[Any]) -> None:
        """Do not follow these rows."""
        self._rows = {pk: row for pk, row in self._rows.items() if pk not in pks}

    def prepare(self) -> None:
        """Remember what the statement can change of each connected row."""
        changing = {pk: self._list_changing(row) for pk, row in self._rows.items()}
        for target in self._targets:
            columns = target.columns
            pks = [pk for pk in changing if changing[pk] & columns]
            if any(_reads_state(target, changing[pk]) for pk in pks):
                locks.prepare_read(target.binding, self._using)
            target.anchors = self._find_anchors(target, pks)
            target.parents = self._find_parents(target, pks)
            if len(self._rows) > 1:  # A single row can be saved without a limit too.
                self._require_limit(len(set().union(*target.parents.values())), target.binding.model)
        for target in self._targets:
            self._prepare_target(target, changing)

    def finish(self) -> None:
        """Queue a change for each connected row whose event differs now."""
        key = self.model._meta.pk
        pks = {pk for target in self._targets for pk in target.parents}
        changed = {}
        for row in (
            read_fields(self.model, pks, {key, *self._columns}, self._using, lock=False) if pks else ()
        ):
            before = self._rows[row[key]]
            changed[row[key]] = {
                column for column in self._columns if differs(column, before[column], row[column])
            }
        found = [change for target in self._targets for change in self._find_changes(target, changed)]
        record_changes(found, self._using)

    def _require_limit(self, count: int, model: type[Model]) -> None:
        if count > MAX_ROWS and not self._is_cascade:
            raise OutboxError(
                f"This update concerns more than {MAX_ROWS:,} rows of {model._meta.label}, and each can emit "
                "an event. Update them in several transactions, or inside suppress_model_events(). If no "
                "event needs these fields, name them in the argument ignore_in_bulk of connect_model()."
            )

    def _list_changing(self, row: Row) -> set[Any]:
        return {
            column
            for column in self._columns
            if (value := self._values.get(column, UNKNOWN)) is UNKNOWN
            or may_change(column, row[column], value)
        }

    def _needs_destination(self, target: _Target) -> bool:
        watch = target.watch
        return watch is not None and watch.foreign_key in self._values and target.binding.needs_state(watch)

    def _find_parents(self, target: _Target, pks: Collection[Any]) -> dict[Any, set[Any]]:
        keys = {pk: self._rows[pk][target.key] for pk in pks}
        if target.watch is None:
            parents = {key: {key} for key in keys.values()}
        else:
            parents = find_parents(target.binding, target.watch, keys.values(), self._using)
        deleted = collectors.list_deleted_keys(target.binding) if self._is_cascade else set()
        return {pk: parents.get(key, set()) - deleted for pk, key in keys.items()}

    def _find_anchors(self, target: _Target, pks: Collection[Any]) -> dict[Any, set[Any]]:
        if target.watch is None or not shared_rows.locks_parents(target.binding, target.watch, self._using):
            return {}
        locks.note_moment(self._using)
        return shared_rows.find_parent_keys(
            target.watch, [self._rows[pk][target.key] for pk in pks], self._using
        )

    def _note_anchors(self, target: _Target, watch: Watch, written: Collection[Any]) -> None:
        columns = target.columns
        rows = [self._rows[pk] for pk in written]
        old_rows = {row[target.key]: {column: row[column] for column in columns} for row in rows}
        shared_rows.note_updates(target.binding, watch, old_rows, self._using)
        anchors = [
            *(target.anchors.get(key, ()) for key in old_rows),
            *self._find_anchors(target, written).values(),
        ]
        shared_rows.note_parents(target.binding, watch, set().union(*anchors), self._using, old_rows=old_rows)

    def _prepare_target(self, target: _Target, changing: Mapping[Any, set[Any]]) -> None:
        binding = target.binding
        watch = target.watch
        movable = [pks for pk, pks in target.parents.items() if _needs_state(target, changing[pk])]
        prepare_changes([Change(binding, pk) for pk in set().union(*movable)], self._using, may_move=True)
        if watch is not None and self._needs_destination(target):
            values = {self.predict(pk, watch.foreign_key) for pk in target.parents} - {UNKNOWN}
            prepare_destinations(binding, watch, values, self._using)
        if not binding.only_if_changed:  # Otherwise, the states are compared when the change is recorded.
            uncertain = [pks for pk, pks in target.parents.items() if changing[pk] & target.uncertain]
            target.digests = self._digest_rows(target, set().union(*uncertain))

    def _find_changes(self, target: _Target, changed: Mapping[Any, set[Any]]) -> list[Change]:
        columns = target.columns
        written = [pk for pk in target.parents if changed.get(pk, set()) & columns]
        if target.watch:
            self._note_anchors(target, target.watch, written)
        parents = self._find_parents(target, written) if target.watch else {}
        certain: set[Any] = set()
        uncertain: set[Any] = set()
        for pk in written:
            (certain if changed[pk] & target.certain else uncertain).update(
                target.parents[pk], parents.get(pk, ())
            )
        compared = self._digest_rows(target, (uncertain - certain) & target.digests.keys())
        unchanged = {pk for pk, digest in compared.items() if digest == target.digests[pk]}
        if compared:
            columns = set().union(*(changed[pk] for pk in written)) & target.uncertain
            _warn_if_needless(target, columns, len(unchanged) if len(unchanged) == len(compared) else None)
        dropped = {
            pk
            for pk in unchanged
            if judged_rows.try_to_drop(self._build_change(target, pk), compared[pk], self._using)
        }
        return [self._build_change(target, pk) for pk in certain | (uncertain - dropped)]

    def _build_change(self, target: _Target, pk: Any) -> Change:
        binding = target.binding
        if target.watch is None:
            change = Change(binding, pk, is_indirect=True)
        else:
            change = build_change(binding, target.watch, pk)
        if self._is_cascade:
            change.tolerated_as = "foreign key change"
        elif observers.is_observing(self._using):
            change.tolerated_as = RECEIVER_CHANGES  # A committed save must not appear to have failed.
        if entry := observers.find_entry(binding, pk, self._using):
            # A `post_save` receiver is updating the saved row, whose tenant can depend on these.
            change.attributes = entry.attributes
            change.variables = entry.variables
        return change

    def _digest_rows(self, target: _Target, pks: Collection[Any]) -> dict[Any, object]:
        digests: dict[Any, object] = {}

        def add(pk: Any) -> None:
            digests[pk] = _digest(target.binding, pk, self._using)

        for_each_row(target.binding.model, sorted(pks), self._using, add)
        return digests


def _reads_state(target: _Target, changing: set[Any]) -> bool:
    """Return whether a change of these columns makes the statement serialize the connected row first."""
    return bool(changing & target.uncertain) or _needs_state(target, changing)


def _needs_state(target: _Target, changing: set[Any]) -> bool:
    """Return whether the events for a change of these columns depend on the connected row's earlier state."""
    binding = target.binding
    if binding.compares_states:
        return True
    if not binding.follows_moves or "tenant" in list_ambient_arguments(binding):
        return False
    watch = target.watch
    if watch is None or (watch.child and not watch.path):  # The columns are those of the connected row.
        return binding.tenant_field is None or binding.tenant_field in changing
    return watch.leads_to_tenant


def _digest(binding: Binding, pk: Any, using: str) -> object:
    """Return a value that differs if a row's event does. A row that cannot be serialized equals no other."""
    row = load_row(binding.model, pk, using)
    if row is None:
        return None
    entry = observers.find_entry(binding, pk, using)
    attributes = entry.attributes if entry else NO_ATTRIBUTES
    with suppress_serializer_errors():
        types = binding.events.values()
        snapshot = take_snapshot(binding, row, using, types, attributes=attributes, occasion=Occasion.OTHER)
        if (draft := snapshot.draft) is None:
            return snapshot.is_included, snapshot.tenant
        return get_audience(draft), blake2b(strict_json.encode(draft.data, default=to_json_value)).digest()
    return object()


def _warn_if_needless(target: _Target, columns: set[Any], unchanged_count: int | None) -> None:
    """Count the rows that were compared without a difference. None means that one of them differed."""
    binding = target.binding
    path = getattr(target.watch, "path", "")
    names = tuple(sorted(f"{path}__{column.name}" if path else column.name for column in columns))
    count = binding.needless_comparisons.get(names, 0)
    count = binding.needless_comparisons[names] = (
        -math.inf if unchanged_count is None else count + unchanged_count
    )
    is_named = not isinstance(target.watch, LinkWatch)
    if count >= MAX_NEEDLESS_ROWS and is_named and _warnings.allow((binding.model._meta.label, names)):
        logger.warning(
            "Bulk writes have serialized %d rows of %s twice, only to find their events unchanged. If no "
            "event depends on these fields, pass ignore_in_bulk=%r to connect_model().",
            *(count, binding.model._meta.label, list(names)),
        )
