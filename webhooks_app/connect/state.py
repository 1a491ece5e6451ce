"""What the package knows about one database connection."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, ref

from django.db import connections
from django.db.models import Model

if TYPE_CHECKING:
    from ..pipeline.emitting.emit import Draft
    from .announcements import DeletionLog
    from .changes import Deferral
    from .history import TransactionValues
    from .observers import Reports
    from .outbox import EventBatch


@dataclass(slots=True)
class ConnectionState:
    """The state of a connection. Each part belongs to the module that defines its type.

    Attributes:
        values: What the histories hold for the current transaction, or for the last one.
        simulated_block: A value that identifies the current call of `simulate_transaction()`, if any.
        deferral: The rows whose changes wait for the end of the current transaction.
        observers: The reports that each save in progress collects after its commit.
        deletion_log: The log of `deleted` events, which exists while an announcement refers to it.
        loaded_rows: The rows that have been read ahead, by model and primary key.
        batch: The events that are about to be written together.
        counter_lock: The function that must run before a statement writes only some of the waiting events.
    """

    values: TransactionValues | None = None
    simulated_block: object = None
    deferral: Deferral | None = None
    observers: list[Reports] = field(default_factory=list)
    deletion_log: ref[DeletionLog] | None = None
    loaded_rows: dict[tuple[type[Model], Any], Model] = field(default_factory=dict)
    batch: EventBatch | None = None
    counter_lock: Callable[[list[Draft]], None] | None = None


_states: WeakKeyDictionary[Any, ConnectionState] = WeakKeyDictionary()


def get_state(using: str) -> ConnectionState:
    """Return the state of this thread's connection to a database."""
    return get_state_of(connections[using])


def get_state_of(connection: Any) -> ConnectionState:
    """Return the state of a connection."""
    return _states.get(connection) or _states.setdefault(connection, ConnectionState())
