"""Follow the deletion of rows for which Django sends no signals."""

from collections.abc import Collection
from typing import Any

from django.db.models import Model

from . import shared_rows
from .affected import record_changes
from .bindings import Binding, get_bindings
from .deletions import finish_deletions, list_deletion_watches, prepare_related_deletion, start_deletion
from .instances import for_each_row, select_by_keys
from .link_receivers import is_announced
from .recording import Change
from .relations import get_concrete_model


class BulkDeletion:
    """The deletion of rows of one table. It is false if it can emit nothing."""

    def __init__(self, model: type[Model], using: str) -> None:
        table = get_concrete_model(model)
        self._using = using
        self._bindings = [
            binding for binding in get_bindings(model) if get_concrete_model(binding.model) is table
        ]
        self._watches = [pair for pair in list_deletion_watches(table) if not is_announced(pair[1], using)]
        self._pks: Collection[Any] = ()
        self._affected: list[Change] = []

    def __bool__(self) -> bool:
        return bool(self._bindings or self._watches)

    def prepare(self, pks: Collection[Any]) -> None:
        """Serialize rows that the caller has locked, and find the connected rows that they belong to."""
        self._pks = pks
        for binding in self._bindings:
            self._start(binding)
        if self._watches:
            shared_rows.prepare_deletion(self._watches, pks, self._using)
            self._affected = prepare_related_deletion(self._watches, pks, self._using)

    def finish(self) -> None:
        """Queue the events, now that the rows are gone."""
        for binding in self._bindings:
            for pk in self._pks:
                finish_deletions(binding, pk, self._using, batch=self)
        record_changes(self._affected, self._using)

    def _start(self, binding: Binding) -> None:
        rows = {row.pk: row for part in select_by_keys(binding.model, self._pks, self._using) for row in part}
        for_each_row(
            binding.model,
            sorted(rows),
            self._using,
            lambda pk: start_deletion(binding, rows[pk], self._using, self),
        )
