"""The event types of the models that were passed to `connect_model()`."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from ..core.events.changed_fields import PREVIOUS
from ..core.schemas.examples import build_example
from ..core.schemas.refs import normalize
from ..exceptions import ConfigurationError
from . import EventType, event_type, event_types, get_event_type, omit_passwords, register_generated_type
from .connections import Connection, connections
from .schemas import build_schema, compile_schema, types_without_aliases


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


def is_generated_type(name: str) -> bool:
    """Return whether `connect_model()` has registered the type."""
    definition = get_event_type(name)
    return definition is not None and definition.is_generated


def describe_by_field_names(name: str, model: Any) -> None:
    """Make a type's schema use the field names of a pydantic model, even if it is already registered."""
    types_without_aliases.append((name, model))
    existing = get_event_type(name)
    if existing is None or existing.is_generated or existing.schema_source is not model:
        return
    register_generated_type(replace(existing, is_generated=True))  # `event_type()` replaces only these.
    event_type(
        name,
        permission=existing.permission,
        description=existing.description,
        example=existing.example,
        title=existing.title,
        version=existing.version,
        schema=model,
        personal=existing.own_personal,
        previous_schemas=existing.previous_sources,
        retired=existing.retired,
    )


def register_connected_type(
    name: str, connection: Connection, build_serializer: Callable[[], Any] | None, *, has_previous: bool
) -> None:
    """Register a type with the schema of a DRF serializer, or without a schema if there is no serializer.

    A type that has events with different schemas gets none.
    """
    existing = get_event_type(name)
    if existing is not None and not existing.is_generated:
        return
    definition = EventType(name, is_generated=True)
    if build_serializer is not None:
        definition = _add_schema(definition, connection, build_serializer, has_previous=has_previous)
    if existing is not None and existing.schema != definition.schema:
        definition = EventType(name, is_generated=True)
    register_generated_type(definition)


def _add_schema(
    definition: EventType, connection: Connection, build_serializer: Callable[[], Any], *, has_previous: bool
) -> EventType:
    try:
        serializer = build_serializer()
        schema = dict(build_schema(definition.name, serializer) or {})
    except ConfigurationError:
        raise
    except Exception as error:
        raise ConfigurationError(
            f"The schema of {definition.name} cannot be built from its serializer: {error!r}. "
            "Register the type with event_type() before you call connect_model()."
        ) from error
    definition = omit_passwords(replace(definition, schema=schema), connection.list_password_paths())
    schema = dict(definition.schema or {})
    example = build_example(normalize(schema))
    if has_previous:
        if isinstance(example, dict) and example:
            properties = schema.get("properties", {})
            changed = min(
                example, key=lambda name: bool(properties.get(name, {}).get("readOnly")) or name == "id"
            )
            example[PREVIOUS] = {changed: example[changed]}
        previous = {"type": "object", "description": "The previous values of the changed fields."}
        schema["properties"] = {**schema.get("properties", {}), PREVIOUS: previous}
    validator = compile_schema(definition.name, schema)
    return replace(definition, schema=schema, example=example, validator=validator, schema_source=serializer)
