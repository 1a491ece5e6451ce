"""What the event types know about the calls of `connect_model()`."""

from collections.abc import Mapping
from typing import Any, Protocol


class Connection(Protocol):
    """The arguments of one `connect_model()` call."""

    @property
    def events(self) -> Mapping[str, str]:
        """The event type for each kind of change."""

    @property
    def has_tenant(self) -> bool:
        """Whether the events can have a tenant. Otherwise, only platform endpoints receive them."""

    @property
    def schema_class(self) -> Any:
        """The DRF serializer or pydantic model that builds the data, or None for a function."""

    @property
    def backfill(self) -> Any:
        """The `pipeline.emitting.backfills.Source` of the existing rows, or None if they are never sent."""

    @property
    def include_previous(self) -> bool:
        """Whether the events of updates have `_previous`."""

    def build_serializer(self) -> Any:
        """Return an instance of `schema_class`, which must be a DRF serializer."""

    def list_password_paths(self, source: Any = None) -> frozenset[str]:
        """Return the paths that the events omit, according to the serializer and a schema's `source`."""


# The connection of each model. The `connect` package fills it.
connections: dict[Any, Connection] = {}


def find_connections(name: str) -> list[Connection]:
    """Return the connections that emit an event type."""
    return [connection for connection in connections.values() if name in connection.events.values()]


def list_model_event_types() -> set[str]:
    """Return the names of the types that the connections emit."""
    return {name for connection in connections.values() for name in connection.events.values()}
