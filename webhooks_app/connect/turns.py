"""Make PostgreSQL's transactions take turns with a connected row, without locking a row of the project.

A transaction takes the app's locks when it is about to commit, after its deferred key checks. It then waits
for nothing that the project holds. The locks have one order:

1. The connected rows. The later holder serializes what the earlier one has committed.
2. The sequence counters.
3. The anchors on the paths of those rows, which `shared_rows` defines. They are shared, unless the
   transaction has written through them. It then finds the rows that others have attached in the meantime.

If the last step shows that further locks are needed, the transaction takes them only if they are free.
Otherwise it releases all of them, and starts again.

An event that `emit()` forces out early takes only the first two kinds. Its row is serialized again before the
commit if an anchor has changed since. Its transaction can go on to lock rows in any order, so one that is
about to commit also starts again if it waits long for a row while it holds others.
"""

import logging
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from django.db import DatabaseError, OperationalError, connections
from django.db.models import Model

from ..core.events.context import NO_CONTEXT
from ..db.broken_transactions import is_broken
from ..db.dialect import Fragment
from ..db.drivers import execute_directly
from ..db.schemas import activate_tenant, get_schema
from ..db.transactions import is_lock_timeout
from ..events import join_transaction
from ..pipeline.emitting.emit import Draft
from ..pipeline.emitting.sequences import CounterKey, build_counter_lock
from . import judged_rows, last_events, locks, shared_rows
from .bindings import CREATED, DELETED, ConnectedRow
from .contexts import run_with_variables
from .counters import has_shared_owner, list_draft_counters, predict_counters
from .entries import find_last_entry
from .instances import (
    ROWS_PER_QUERY,
    build_row_query,
    forget_loaded_rows,
    keep_values,
    lock_row,
    select_by_keys,
    set_loaded_rows_aside,
)
from .internals.transactions import is_committed_on_exit, reserve_savepoint
from .locks import Read
from .participants import Participants
from .shared_rows import SharedWrite

logger = logging.getLogger("webhooks_app.pipeline")

# After this many starts, a transaction waits for a further lock, at the risk of a deadlock.
MAX_STARTS: Final = 10
# The waits before a transaction starts again, as shares of `deadlock_timeout`.
_WAIT_IN_ORDER: Final = 0.25
_WAIT_OUT_OF_ORDER: Final = 0.002


class _StricterIsolation(Exception):
    """The transaction's level is not READ COMMITTED, so no lock has been taken."""


@dataclass(slots=True)
class _Held:
    """The locks of one start, and what they have shown.

    Attributes:
        is_in_order: Whether the missing locks all follow those that are held.
        is_limited: Whether the last round trip had the app's limit on its waits.
        moment: When the anchors were last read.
        contended: The locks of rows and anchors that others have held since the judged rows were read.
    """

    rows: set[ConnectedRow] = field(default_factory=set)
    counters: set[CounterKey] = field(default_factory=set)
    anchors: set[int] = field(default_factory=set)
    can_restart: bool = False
    is_in_order: bool = True
    is_limited: bool = False
    moment: str = ""
    contended: set[int] = field(default_factory=set)


def is_due(using: str) -> bool:
    """Return whether the transaction needs a turn even if no change is waiting."""
    return shared_rows.has_writes(using) or judged_rows.has_judgments(using)


def lock_row_alone(row: ConnectedRow, using: str) -> None:
    """Keep others from writing a row's events, in a transaction that does not change the row."""
    if locks.has_own_lock(row.binding, using):
        key = locks.build_row_key(row)
        status = locks.read_status(using)
        locks.run(using, [locks.lock_rows([key])], [status], claimed=[key])
        if status.values[0] == "true":
            return
    lock_row(row.binding.model, row.pk, using)


class Turn:
    """The locks for recording the changes of `participants`. It adds the rows that can need an event too.

    Args:
        is_final: Whether the project writes nothing more in this transaction.
    """

    def __init__(self, participants: Participants, *, is_final: bool) -> None:
        self._participants = participants
        self._changes = participants.changes
        self._using = using = participants.using
        self._is_final = is_final
        self._writes = shared_rows.list_writes(using) if is_final else []
        self._judgments = judged_rows.list_judgments(using) if is_final else {}
        self._unchanged_rows = self._judgments.keys() - self._changes.keys()
        for row in self._unchanged_rows:
            participants.add(row, self._judgments[row].build_recheck(), self._judgments[row].active_tenant)
        self._late_rows: list[ConnectedRow] = []
        self._savepoint: str | None = None
        self._held = _Held()

    def take(self) -> list[ConnectedRow] | None:
        """Take the locks, and return the added rows whose change is due. None means that none were taken."""
        try:
            with join_transaction(self._using, "emit"):
                self._lock()
        except _StricterIsolation:
            return None
        if self._is_final:
            return self._finish()
        for binding, rows in self._participants.group(self._held.rows):
            for row in rows if shared_rows.list_anchors(binding) else ():
                locks.note_moment(self._using, self._held.moment)
                judged_rows.note_recorded(
                    row, self._changes[row][-1], self._participants.tenants[row], self._using
                )
        return []

    def undo(self) -> None:
        """Release the locks, and undo what has been recorded, because the project is going to write more."""
        if self._savepoint and not is_broken(connections[self._using]):
            connections[self._using].savepoint_rollback(self._savepoint)

    def lock_counters(self, drafts: Collection[Draft]) -> None:
        """Lock all counters in order, before the first of several statements that write the events."""
        if not self._held.counters and any(has_shared_owner(row.binding) for row in self._changes):
            with set_loaded_rows_aside(self._using):
                counters = predict_counters(self._participants, self._changes) | list_draft_counters(drafts)
            self._held.counters = counters
            if len(counters) > 1:
                locks.run(self._using, [build_counter_lock(counters)])

    def _lock(self) -> None:
        using = self._using
        bindings = {row.binding for row in self._changes}
        has_anchors = bool(self._writes) or any(map(shared_rows.list_anchors, bindings))
        has_locks = has_anchors or any(
            has_shared_owner(binding) or locks.has_own_lock(binding, using) for binding in bindings
        )
        is_committing = self._is_final and is_committed_on_exit(connections[using])
        opening = [locks.CHECK_KEYS] if is_committing and has_locks else []
        if is_committing and (has_anchors or (has_locks and len(self._changes) > 1)):
            self._savepoint = reserve_savepoint(connections[using], "webhooks_app_turn")
            opening.append(Fragment(f"SAVEPOINT {self._savepoint}"))
            for _ in range(MAX_STARTS - 1):
                self._held = _Held(can_restart=True)
                try:
                    return self._start(opening)
                except OperationalError as error:
                    if not (self._held.is_limited and is_lock_timeout(error)):
                        raise
                    self._release(error)
                opening = []
            logger.warning(
                "A commit has released its locks for model events %d times, because others needed them. It "
                "now waits for them, and can deadlock. Call emit() only after a transaction's last write.",
                MAX_STARTS - 1,
            )
        self._held = _Held()
        return self._start(opening)

    def _release(self, error: OperationalError) -> None:
        """Release all locks. If a row's was in use, wait for each row without holding another."""
        roll_back = Fragment(f"ROLLBACK TO {self._savepoint}")
        try:
            execute_directly(connections[self._using], roll_back.sql)
        except DatabaseError:  # The key checks have failed, and they precede the savepoint.
            raise error from error.__cause__
        forget_loaded_rows(self._using)
        if self._held.is_in_order:
            keys, _ = self._list_row_locks(list(self._changes))
            locks.run(
                self._using, [part for key in keys.values() for part in (locks.lock_rows([key]), roll_back)]
            )

    def _start(self, opening: list[Fragment]) -> None:
        held = self._held
        rows = list(self._changes)
        while True:
            anchors = self._lock_rows(opening, rows)
            if not (anchors or held.anchors):
                return
            keeps_rows = len(self._changes) <= ROWS_PER_QUERY and self._participants.are_all_active()
            counters = predict_counters(self._participants, rows, keeps_rows=keeps_rows) - held.counters
            rows = self._lock_anchors(counters, anchors) if anchors or counters else []
            if not rows:
                return
            opening = []
            held.is_in_order = False

    def _lock_rows(self, opening: list[Fragment], rows: list[ConnectedRow]) -> dict[int, bool]:
        """Return the missing locks of the anchors, and whether each is exclusive."""
        using = self._using
        held = self._held
        keys, removed_keys = self._list_row_locks([row for row in rows if row not in held.rows])
        since = locks.get_moment(using)
        lookups = self._build_lookups(rows, keys, since) if since else []
        anchor_reads = self._build_anchor_reads(rows) if self._is_final else []
        if not (opening or keys or lookups or anchor_reads):
            return {}
        status = locks.read_status(using)
        contended = [locks.read_contended(keys.values(), since, using)] if since and is_due(using) else []
        statements = [locks.lock_rows(list(dict.fromkeys(keys.values())))] if keys else []
        only_row = self._get_only_row()
        values = locks.run(
            using,
            [*opening, *self._limit_waits(statements, may_block_others=len(keys) > 1)],
            [
                status,
                *(lookup.read for lookup in lookups),
                *contended,
                *(read for read, _, _, _ in anchor_reads),
            ],
            claimed=keys.values(),
            removed=removed_keys,
            row_query=only_row and build_row_query(only_row.binding.model, only_row.pk, using),
        )
        is_read_committed, held.moment = status.values
        if is_read_committed != "true":
            raise _StricterIsolation
        if only_row and values:
            keep_values(only_row.binding.model, values, using)
        held.rows.update(keys)
        held.contended.update(*(read.values for read in contended))
        self._correct_states(keys, lookups)
        anchors = {
            locks.build_shared_key(model, schema, text): is_exclusive
            for read, model, schema, is_exclusive in anchor_reads
            for text in read.values
            if text is not None
        }
        return {key: anchors[key] for key in anchors.keys() - held.anchors}

    def _lock_anchors(self, counters: set[CounterKey], anchors: dict[int, bool]) -> list[ConnectedRow]:
        """Return the rows whose anchors and counters are not certain to be locked yet."""
        using = self._using
        held = self._held
        changed = locks.read_contended(anchors, held.moment, using)
        since = locks.get_moment(using)
        contended = [locks.read_contended(anchors, since, using)] if since and self._judgments else []
        attached = [] if held.anchors else self._build_attached_reads()
        statements = [build_counter_lock(counters)] if counters else []
        locks.run(
            using,
            self._limit_waits([*statements, locks.lock_shared_rows(anchors)]),
            [changed, *contended, *(read for read, _, _ in attached)],
            claimed=[key for key, is_exclusive in anchors.items() if is_exclusive],
        )
        held.counters |= counters
        held.anchors.update(anchors)
        held.contended.update(*(read.values for read in contended))
        known = {(row.binding, row.schema, str(row.pk)) for row in self._changes} if attached else set()
        late_rows = [
            row
            for read, write, schema in attached
            if any((write.change.binding, schema, text) not in known for text in read.values)
            for row in self._add_late_rows(write)
        ]
        return list(self._changes) if changed.values else late_rows

    def _limit_waits(self, statements: list[Fragment], *, may_block_others: bool = False) -> list[Fragment]:
        """Limit the waits of the next round trip, if they could be part of a deadlock."""
        held = self._held
        held.is_limited = held.can_restart and (may_block_others or not held.is_in_order)
        if not held.is_limited:
            return statements
        return locks.limit_waits(statements, _WAIT_IN_ORDER if held.is_in_order else _WAIT_OUT_OF_ORDER)

    def _list_row_locks(self, rows: list[ConnectedRow]) -> tuple[dict[ConnectedRow, int], list[int]]:
        """Return the lock of each row that needs one, in order, and those of the rows that are gone."""
        using = self._using
        keys = {}
        removed_keys = []
        for binding, group in self._participants.group(rows):
            if not locks.has_own_lock(binding, using):
                continue
            with self._participants.activate(group[0]):
                for row in group:
                    keys[row] = locks.build_row_key(row)
                    last = find_last_entry(binding, row.pk, using) if self._is_deleted(row) else None
                    if last and last.is_removed:
                        removed_keys.append(keys[row])
        return {row: keys[row] for row in locks.sort_rows(keys)}, removed_keys

    def _is_deleted(self, row: ConnectedRow) -> bool:
        direct = [change for change in self._changes[row] if not change.is_indirect]
        return bool(direct) and direct[-1].action == DELETED

    def _build_lookups(
        self, rows: list[ConnectedRow], locked: Collection[ConnectedRow], since: str
    ) -> list[last_events.Lookup]:
        """Return the reads for the rows whose events depend on a state that can be outdated."""
        participants = self._participants
        lookups = []
        for binding, group in participants.group(rows):
            if not (binding.compares_states or binding.follows_moves):
                continue
            has_anchors = bool(shared_rows.list_anchors(binding))
            by_need: dict[bool, list[ConnectedRow]] = {True: [], False: []}
            for row in group:
                is_deleted = participants.find_deletion(row) is not None
                if is_deleted or (row in locked and self._changes[row][0].action != CREATED):
                    # An anchor can have changed since an early event, which a compared state includes.
                    is_remembered = binding.compares_states and not is_deleted
                    by_need[has_anchors and not (is_remembered or row in self._unchanged_rows)].append(row)
            for includes_own, doubtful in by_need.items():
                lookups += last_events.build_lookups(participants, doubtful, since, includes_own=includes_own)
        return lookups

    def _get_only_row(self) -> ConnectedRow | None:
        """Return the row that is read together with its lock, which saves a round trip."""
        if len(self._changes) != 1 or self._writes:
            return None
        (row,) = self._changes
        return row if self._participants.are_all_active() and not self._is_deleted(row) else None

    def _build_anchor_reads(
        self, rows: list[ConnectedRow]
    ) -> list[tuple[Read, type[Model], str | None, bool]]:
        """Return each read with the anchors' model and schema, and whether their locks are exclusive."""
        using = self._using
        reads = []
        for binding, group in self._participants.group(rows):
            anchors = shared_rows.list_anchors(binding)
            pks = [row.pk for row in group if not self._is_deleted(row)] if anchors else []
            with self._participants.activate(group[0]):
                reads += [
                    (locks.read_keys(part, prefix, model, using), model, get_schema(model, using), False)
                    for part in select_by_keys(binding.model, pks, using)
                    for model, prefix in anchors
                ]
        for write in [] if self._held.anchors else self._writes:  # These come last, and take precedence.
            model = write.anchor.model
            with activate_tenant(write.active_tenant, using):
                reads += [
                    (locks.read_keys(part, "", model, using), model, get_schema(model, using), True)
                    for part in select_by_keys(model, write.pks, using)
                ]
        return reads

    def _build_attached_reads(self) -> list[tuple[Read, SharedWrite, str | None]]:
        using = self._using
        reads = []
        for write in self._writes:
            model = write.change.binding.model
            with activate_tenant(write.active_tenant, using):
                reads += [
                    (locks.read_keys(part, "", model, using), write, get_schema(model, using))
                    for part in write.select_attached(using)
                ]
        return reads

    def _add_late_rows(self, write: SharedWrite) -> list[ConnectedRow]:
        """Add and return the rows that other transactions have attached to an anchor since the write."""
        using = self._using
        binding = write.change.binding
        with activate_tenant(write.active_tenant, using):
            pks = {pk for part in write.select_attached(using) for pk in part.values_list("pk", flat=True)}
            found = [binding.identify_row(pk, using) for pk in pks]
            # This transaction can have attached rows without an event, as in a suppressed write.
            by_key = {locks.build_row_key(row): row for row in found if row not in self._changes}
            contended = locks.read_contended(by_key, locks.get_moment(using) or self._held.moment, using)
            locks.run(using, [], [contended])
            late_pks = [by_key[key].pk for key in contended.values]
            visible = run_with_variables(
                write.change.variables, partial(write.list_connected, late_pks, using)
            )
            rows = [binding.identify_row(pk, using) for pk in visible]
        for row in rows:
            # The write's actor could not know of this row, so it must not ignore the event.
            change = replace(write.change, pk=row.pk, context=NO_CONTEXT)
            self._participants.add(row, change, write.active_tenant)
        if rows:  # They can be in another schema than the rows that have been kept, and have the same keys.
            forget_loaded_rows(using)
        self._late_rows += rows
        return rows

    def _finish(self) -> list[ConnectedRow]:
        if not (self._writes or self._judgments):
            return []
        using = self._using
        shared_rows.clear_writes(using)
        judged_rows.clear(using)
        contended = self._held.contended
        has_changed_anchor = not contended.isdisjoint(self._held.anchors)
        outdated = [
            row
            for row in (self._judgments if contended else ())
            if has_changed_anchor or locks.build_row_key(row) in contended
        ]
        rechecked = [row for row in outdated if row in self._unchanged_rows and self._is_stored(row)]
        movable = [
            row
            for row in rechecked
            if self._judgments[row].is_recorded
            and row.binding.follows_moves
            and not row.binding.compares_states
        ]
        last_events.apply_last_events(self._participants, movable)
        return [*rechecked, *self._late_rows]

    def _is_stored(self, row: ConnectedRow) -> bool:
        with self._participants.activate(row):
            last = find_last_entry(row.binding, row.pk, self._using)
        return not (last and last.is_deleted)

    def _correct_states(self, keys: dict[ConnectedRow, int], lookups: list[last_events.Lookup]) -> None:
        """Replace the known states of rows that have just been locked, if receivers have other ones."""
        participants = self._participants
        reported = last_events.apply_events(participants, lookups)
        contended = [row for row, key in keys.items() if key in self._held.contended]
        late_rows = [row for row in self._late_rows if row in keys]
        # An early turn locks no anchors, but its rows can have been read after a write through one.
        writes = shared_rows.list_writes(self._using) if contended or late_rows else []
        bindings = {write.change.binding for write in writes if write.change.binding.needs_state(write.watch)}
        rows = {row for row in late_rows if row.binding in bindings}
        # Another transaction can have attached these without an event.
        rows.update(
            row
            for row in (contended if writes else ())
            if (row.binding.compares_states or row.binding in bindings)
            and last_events.lacks_earlier_state(participants, row)
        )
        last_events.find_earlier_states(participants, rows - reported)
