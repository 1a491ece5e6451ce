"""Build a type's schemas and example from its arguments and from the connections that emit it."""

from dataclasses import replace
from typing import Any

from ..core.events.payload import remove_paths
from ..core.schemas.examples import build_example, is_expandable
from ..core.schemas.paths import remove_properties
from ..core.schemas.previous_values import add_previous_value, declare_previous_values
from ..core.schemas.refs import normalize
from ..exceptions import ConfigurationError
from .connections import Connection, find_connections
from .definition import EventType
from .schemas import Schema, build_schema, compile_schema, has_path
from .sources import find_password_paths


def describe_type(declaration: EventType) -> EventType:
    """Return the complete type, except for the personal fields that it inherits from other types."""
    name = declaration.name
    connections = find_connections(name)
    if declaration.is_generated:
        source, schema = _build_shared_schema(name, connections)
    else:
        source = declaration.schema_source
        schema = build_schema(name, source)
    definition = replace(
        declaration,
        declaration=declaration,
        schema=schema,
        schema_source=source,
        validator=None if schema is None else compile_schema(name, schema),
        previous_schemas=_build_previous_schemas(declaration),
    )
    _check_personal_paths(definition)
    if connections and (definition.schema or definition.example is not None):
        definition = _apply_connections(definition, connections)
    if declaration.example is not None:
        _check_example(definition)
    return definition


def _build_shared_schema(name: str, connections: list[Connection]) -> tuple[Any, Schema | None]:
    """Return the connections' serializer and its schema. A type whose events differ in shape gets neither."""
    try:
        sources = [
            connection.build_serializer()
            if hasattr(connection.schema_class, "to_representation")
            else connection.schema_class
            for connection in connections
        ]
        schemas = [build_schema(name, source) for source in sources]
    except ConfigurationError:
        raise
    except Exception as error:
        raise ConfigurationError(
            f"The schema of {name} cannot be built from its serializer: {error!r}. "
            "Register the type with event_type() before you call connect_model()."
        ) from error
    return (sources[-1], schemas[-1]) if all(schema == schemas[-1] for schema in schemas) else (None, None)


def _build_previous_schemas(declaration: EventType) -> dict[int, Schema]:
    name = declaration.name
    built = {
        number: build_schema(name, source) or {} for number, source in declaration.previous_sources.items()
    }
    for schema in built.values():
        compile_schema(name, schema)
    return built


def _apply_connections(definition: EventType, connections: list[Connection]) -> EventType:
    """Describe model events, which have `_previous` and no passwords. Make up an example if there is none."""
    passwords = [connection.list_password_paths(definition.schema_source) for connection in connections]
    definition = _omit_passwords(definition, frozenset().union(*passwords))
    if not definition.schema:
        return definition
    schema = definition.schema
    has_previous = any(
        connection.include_previous and connection.events.get("updated") == definition.name
        for connection in connections
    )
    if definition.example is None and is_expandable(definition.normalized_schema):
        example = build_example(definition.normalized_schema)
        definition = replace(
            definition, example=add_previous_value(example, schema) if has_previous else example
        )
    if not has_previous:
        return definition
    schema = declare_previous_values(schema)
    return replace(definition, schema=schema, validator=compile_schema(definition.name, schema))


def _omit_passwords(definition: EventType, paths: frozenset[str]) -> EventType:
    """Return a type whose schemas and example lack the fields at `paths`."""
    if not paths:
        return definition
    omitted = set(definition.password_paths)

    def omit(schema: Schema) -> Schema:
        declared = {path for path in paths if has_path(schema, path)}
        omitted.update(declared)
        return remove_properties(normalize(schema), declared) if declared else schema

    schema = definition.schema and omit(definition.schema)
    previous_schemas = {version: omit(old) for version, old in definition.previous_schemas.items()}
    return replace(
        definition,
        example=remove_paths(definition.example, paths),
        schema=schema,
        validator=None if schema is None else compile_schema(definition.name, schema),
        previous_schemas=previous_schemas,
        password_paths=frozenset(omitted),
    )


def _check_example(definition: EventType) -> None:
    """Raise ConfigurationError if the example contradicts the schema."""
    if definition.example is None or definition.find_fatal_error(definition.example) is None:
        return
    # The example need not have a password, because the model may be connected after this registration.
    definition = _omit_passwords(definition, find_password_paths(definition.schema_source))
    if violation := definition.find_fatal_error(definition.example):
        raise ConfigurationError(f"the example for {definition.name} does not match its schema: {violation}")


def _check_personal_paths(definition: EventType) -> None:
    """Reject personal paths that no schema has, because a typo would expose the data."""
    if definition.schema is None:
        for path in definition.personal:
            _check_path_syntax(definition.name, path)
        return
    for path in definition.personal:
        if not definition.declares(path):
            raise ConfigurationError(
                f"the personal fields of {definition.name} include {path}, which is not in its schema "
                "or its previous_schemas"
            )


def _check_path_syntax(name: str, path: str) -> None:
    """Reject a malformed path. Without a schema, a misspelled field name cannot be detected."""
    steps = path.split(".")
    if any(step != step.strip() or not step for step in steps):
        raise ConfigurationError(
            f"the personal fields of {name} include {path!r}; use field names separated by dots"
        )
    if steps[0] == "data" and len(steps) > 1:
        raise ConfigurationError(f"the personal fields of {name} include {path}; omit the 'data.' prefix")
