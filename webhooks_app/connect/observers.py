"""Collect the states of rows that the transactions of a connection have reported to receivers."""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, NamedTuple

from ..db.schemas import get_active_tenant
from ..pipeline.emitting.sequences import base_model
from .bindings import Binding, ConnectedRow, registry
from .entries import Entry
from .history import TransactionHistory
from .state import get_state


class Report(NamedTuple):
    """A row's last entry, with the tenant that django-tenants had activated for it."""

    entry: Entry
    active_tenant: Any


# The key is the result of `Binding.identify_row()`.
Reports = dict[Hashable, Report]

_uncommitted: TransactionHistory[tuple[ConnectedRow, list[ConnectedRow], Report]] = TransactionHistory()


@contextmanager
def observe(using: str) -> Iterator[Reports]:
    """Return a dictionary that gets the last report of each row whenever a transaction is about to commit."""
    reports: Reports = {}
    observers = get_state(using).observers
    observers.append(reports)
    try:
        yield reports
    finally:
        observers.pop()


def is_observing(using: str) -> bool:
    """Return whether the `post_save` receivers of a committed save are running."""
    return bool(get_state(using).observers)


def note(entry: Entry, using: str) -> None:
    """Report a row's state, if anything observes the connection."""
    if is_observing(using):
        key = entry.binding.identify_row(entry.pk, using)
        # The event can take the place of that of a proxy, a parent or a child.
        base = base_model(entry.binding.model)
        others = [
            binding.identify_row(entry.pk, using)
            for binding in registry.values()
            if base_model(binding.model) is base and entry.stands_for(binding, any_table=True)
        ]
        _uncommitted.add(using, None, (key, others, Report(replace(entry), get_active_tenant(using))))


def find_entry(binding: Binding, pk: Any, using: str) -> Entry | None:
    """Return what the innermost observed save has reported of a row, if anything."""
    observers = get_state(using).observers
    report = observers[-1].get(binding.identify_row(pk, using)) if observers else None
    return report.entry if report else None


def publish(using: str) -> None:
    """Pass the reports of the current transaction to the observers, unless they were rolled back."""
    for reports in get_state(using).observers:
        for key, others, report in reversed(list(_uncommitted.newest_first(using, None))):
            reports.update(dict.fromkeys([key, *(other for other in others if other in reports)], report))
