"""The connected rows that take part in a turn."""

from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from ..db.schemas import activate_tenant, get_active_tenant
from .bindings import DELETED, Binding, ConnectedRow
from .recording import Change


@dataclass(slots=True)
class Participants:
    """Each row with its changes, and with the tenant that django-tenants must activate for it."""

    changes: dict[ConnectedRow, list[Change]]
    tenants: dict[ConnectedRow, Any]
    using: str

    def add(self, row: ConnectedRow, change: Change, active_tenant: Any) -> None:
        """Add a row that has no waiting change."""
        self.changes[row] = [change]
        self.tenants[row] = active_tenant

    def find_deletion(self, row: ConnectedRow) -> Change | None:
        """Return the row's first deletion, which is recorded before its other changes."""
        return next((change for change in self.changes[row] if change.action == DELETED), None)

    def activate(self, row: ConnectedRow) -> AbstractContextManager[None]:
        """Return a context manager that activates the row's tenant."""
        return activate_tenant(self.tenants[row], self.using)

    def are_all_active(self) -> bool:
        """Return whether no row needs another tenant than the active one."""
        active = get_active_tenant(self.using)
        return all(self.tenants[row] is active for row in self.changes)

    def group(self, rows: Iterable[ConnectedRow]) -> list[tuple[Binding, list[ConnectedRow]]]:
        """Return the rows of each binding and schema."""
        groups: dict[tuple[Binding, str | None], list[ConnectedRow]] = {}
        for row in rows:
            groups.setdefault((row.binding, row.schema), []).append(row)
        return [(binding, group) for (binding, _), group in groups.items()]
