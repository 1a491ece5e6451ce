"""Collect the states of rows that the transactions of a connection have reported to receivers."""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, NamedTuple

from ..db.schemas import get_active_tenant
from .entries import Entry
from .history import TransactionHistory
from .state import get_state


class Report(NamedTuple):
    """A row's last entry, with the tenant that django-tenants had activated for it."""

    entry: Entry
    active_tenant: Any


# The key is the result of `Binding.identify_row()`.
Reports = dict[Hashable, Report]

_uncommitted: TransactionHistory[tuple[Hashable, Report]] = TransactionHistory()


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


def note(entry: Entry, using: str) -> None:
    """Report a row's state, if anything observes the connection."""
    if get_state(using).observers:
        key = entry.binding.identify_row(entry.pk, using)
        _uncommitted.add(using, None, (key, Report(replace(entry), get_active_tenant(using))))


def publish(using: str) -> None:
    """Pass the reports of the current transaction to the observers, unless they were rolled back."""
    for reports in get_state(using).observers:
        reports.update(reversed(list(_uncommitted.newest_first(using, None))))
