"""The event types of the models that were passed to `connect_model()`."""

from . import EventType, event_types
from .connections import connections


def list_offered_types(*, is_platform: bool) -> list[EventType]:
    """Return the registered types and those of the connections that can reach a scope, sorted by name."""
    offered = {
        name: EventType(name, is_registered=False)
        for connection in connections.values()
        if is_platform or connection.has_tenant
        for name in connection.events.values()
    }
    offered |= {event_type.name: event_type for event_type in event_types()}
    return [offered[name] for name in sorted(offered)]
