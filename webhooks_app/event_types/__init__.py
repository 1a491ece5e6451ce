"""The registry of the project's event types, with their schemas, examples and personal fields.

Register types in `AppConfig.ready()`. Unregistered types can be emitted too.

A personal field is a part of an event's data that is sent only to endpoints that have opted in to it. Types
whose data comes from the same class share their personal fields.
"""

import json
import logging
import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from typing import Any, NamedTuple

from django.utils.functional import Promise

from ..core.events.payload import remove_paths
from ..core.events.redaction import Redactions, list_misspelled_patterns, list_redacted_paths
from ..core.events.spelling import list_intended_types, respell_pattern
from ..core.events.versions import SCHEMA_VERSION, PinnedVersions
from ..core.matching.subscriptions import (
    ALL_EVENTS_PATTERN,
    EVENT_TYPE,
    EVENT_TYPE_RULE,
    MAX_PATTERN_LENGTH,
    WILDCARDS,
)
from ..core.schemas.paths import remove_properties
from ..core.schemas.refs import normalize
from ..exceptions import ConfigurationError
from ..runtime.cache import ExpiringCache
from ..runtime.logs import LogLimiter
from .connections import Connection, connections, find_connections, list_model_event_types
from .examples import to_serialized_value
from .schemas import (
    Schema,
    SchemaViolation,
    Validator,
    build_published_schema,
    build_schema,
    compile_schema,
    find_first_error,
    has_path,
    has_write_only_path,
)
from .sources import find_password_paths, get_schema_class, is_same_or_subclass

logger = logging.getLogger("webhooks_app.pipeline")

MAX_VERSION = 1_000

_retired_warnings = LogLimiter(seconds=math.inf)
_spelling_warnings = LogLimiter(seconds=math.inf)


@dataclass(frozen=True)
class EventType:
    """A registered event type. See `event_type()` for the fields."""

    name: str
    permission: str | None = None
    description: str | Promise = ""
    example: Any = field(default=None, hash=False)
    title: str | Promise = ""
    version: int = 1
    schema: Schema | None = field(default=None, hash=False)
    # The type's own personal fields, followed by those that other types declare for the same class.
    personal: tuple[str, ...] = ()
    validator: Validator | None = field(default=None, repr=False, compare=False)
    previous_schemas: Mapping[int, Schema] = field(default_factory=dict, hash=False)
    # The `schema` argument of `event_type()`.
    schema_source: Any = field(default=None, repr=False, compare=False)
    # False for a connected model's type that is only offered to customers, without a description.
    is_registered: bool = field(default=True, repr=False)
    # Whether `connect_model()` registered the type, so that `event_type()` can replace it.
    is_generated: bool = field(default=False, repr=False)
    retired: bool = False
    # The `previous_schemas` argument of `event_type()`.
    previous_sources: Mapping[int, Any] = field(default_factory=dict, repr=False, compare=False)
    # The `personal` argument of `event_type()`.
    own_personal: tuple[str, ...] = field(default=(), repr=False)
    # The fields that the schemas no longer declare, because the type's model events omit users' passwords.
    password_paths: frozenset[str] = field(default=frozenset(), repr=False, compare=False)

    @cached_property
    def schema_classes(self) -> dict[int, Any]:
        """The class that describes each version, for the versions that have one."""
        sources = {**self.previous_sources, self.version: self.schema_source}
        return {version: cls for version, source in sources.items() if (cls := get_schema_class(source))}

    @cached_property
    def personal_by_class(self) -> list[tuple[Any, set[str]]]:
        """The class of each version, with the type's own personal fields in that version."""
        classes = self.schema_classes if self.own_personal else {}
        return [(cls, self.select_fields(self.own_personal, version)) for version, cls in classes.items()]

    @cached_property
    def published_schema(self) -> Schema:
        """The schema for the lock file, in which personal fields are optional. Empty without a schema."""
        return build_published_schema(self.schema, self.personal) if self.schema else {}

    @cached_property
    def normalized_schema(self) -> Schema:
        """The schema in the form that the functions in `core` read. Empty without a schema."""
        return normalize(self.schema) if self.schema else {}

    @cached_property
    def current_personal(self) -> tuple[str, ...]:
        """The personal fields, except those that only previous schemas have."""
        if self.schema is None or not self.previous_schemas:
            return self.personal
        return tuple(path for path in self.personal if _declares(self.schema, self.schema_source, path))

    def declares(self, path: str) -> bool:
        """Return whether any version of the type declares a field."""
        if path in self.password_paths:
            return True
        return _declares(self.schema or {}, self.schema_source, path) or any(
            _declares(schema, self.previous_sources.get(version), path)
            for version, schema in self.previous_schemas.items()
        )

    def get_sent_version(self, pinned: PinnedVersions | None) -> int:
        """Return the version in which an endpoint with this pin receives new events."""
        return pinned.get(self.name).schema if pinned and pinned.covers(self.name) else self.version

    def lacks_schema(self, version: int) -> bool:
        """Return whether the type has a schema, but none for this earlier version."""
        return self.schema is not None and version < self.version and version not in self.previous_schemas

    def select_fields(self, paths: Collection[str], version: int | None = None) -> set[str]:
        """Return the paths that a version declares, by default the current one. Without a schema, all."""
        if version is None or version == self.version:
            schema = self.schema
            source = self.schema_source
        else:
            schema = self.previous_schemas.get(version)
            source = self.previous_sources.get(version)
        return {
            path
            for path in paths
            if not schema or path in self.password_paths or _declares(schema, source, path)
        }

    def find_schema_error(self, data: Any) -> SchemaViolation | None:
        """Return the first validation error in parsed JSON data, or None if the data is valid."""
        return None if self.validator is None else find_first_error(self.validator, data)


def _declares(schema: Schema, source: Any, path: str) -> bool:
    # A serializer's write-only field is not in the schema, but the project can still put it in an event.
    return has_path(schema, path) or has_write_only_path(source, path)


class _UnregisteredType(NamedTuple):
    """The personal fields of a type that is not registered, and the known types that its name resembles."""

    personal: tuple[str, ...]
    intended_types: tuple[str, ...]


_types: dict[str, EventType] = {}
# These caches are derived from the registered types and the connections.
_unregistered_types: ExpiringCache[str, _UnregisteredType] = ExpiringCache(max_entries=1_000)
_class_fields: ExpiringCache[Any, frozenset[str]] = ExpiringCache(max_entries=1_000)


def event_type(
    name: str,
    *,
    permission: str | None = None,
    description: str | Promise = "",
    example: Any = None,
    title: str | Promise = "",
    version: int = 1,
    schema: Any = None,
    personal: Collection[str] = (),
    previous_schemas: Mapping[int, Any] | None = None,
    retired: bool = False,
) -> EventType:
    """Register an event type and return it. Its title and all descriptions can be lazy translations.

    Args:
        name: The type as passed to `emit()`, such as `order.paid`.
        permission: The permission that an API key needs to read or replay events of this type. The key also
            needs it to subscribe an endpoint to the type, and to change a subscribed endpoint's URL, headers
            or secret.
        description: An explanation for the developers of receivers.
        example: Sample data. It can contain any type that `emit()` accepts.
        title: A display name, such as "Order paid".
        version: The version of the schema. Increase it with each breaking change.
        schema: A JSON Schema (2020-12), dataclass, DRF serializer or pydantic model for the data.
        personal: Paths in the data, such as `customer.email`, that an endpoint receives only if it opts in.
            They can include fields that only `previous_schemas` have. They are also personal in the other
            types and connections that use the class in `schema`, or a subclass of it, and in the other types
            of a connection that emits this one.
        previous_schemas: The schemas of earlier versions, by version number. They remain available at their
            published URLs.
        retired: Whether to stop offering the type to customers. It keeps its permission, personal fields,
            schema URLs and subscriptions.

    Raises:
        ConfigurationError: An argument is invalid, the example or a personal path does not match the
            schema, or the name is already registered with different arguments.
    """
    if not isinstance(name, str) or len(name) > MAX_PATTERN_LENGTH or not EVENT_TYPE.fullmatch(name):
        raise ConfigurationError(f"{name!r} is not a valid event type; it {EVENT_TYPE_RULE}")
    if isinstance(version, bool) or not isinstance(version, int) or not 1 <= version <= MAX_VERSION:
        raise ConfigurationError(f"the version of {name} must be a whole number from 1 to {MAX_VERSION}")
    if isinstance(personal, str):
        raise ConfigurationError(f'the personal fields of {name} must be a list such as ["customer.email"]')
    if not isinstance(retired, bool):
        raise ConfigurationError(f"the retired argument of {name} must be True or False")
    json_schema = build_schema(name, schema)
    validator = None if json_schema is None else compile_schema(name, json_schema)
    definition = EventType(
        name=name,
        permission=permission,
        description=description,
        example=None if example is None else _serialize_example(name, example, has_schema=bool(validator)),
        title=title,
        version=version,
        schema=json_schema,
        personal=tuple(personal),
        validator=validator,
        previous_schemas=_build_previous_schemas(name, version, previous_schemas or {}),
        retired=retired,
        schema_source=schema,
        previous_sources=dict(previous_schemas or {}),
        own_personal=tuple(personal),
    )
    _check_personal_paths(definition)
    definition = _complete(definition)
    _check_example(definition)
    existing = _types.get(name)
    if existing is None or existing.is_generated:
        _store(definition)
    elif existing != definition:
        raise ConfigurationError(f"the event type {name} is registered twice, with different arguments")
    return definition


def register_generated_type(definition: EventType) -> None:
    """Register a type that `connect_model()` has described."""
    _store(_complete(definition))


def _store(definition: EventType) -> None:
    _types[definition.name] = definition
    clear_caches()
    for cls, _ in _list_declared_fields(definition):
        _types.update({name: _inherit_personal_fields(_types[name]) for name in _list_types_using(cls)})


def _list_declared_fields(definition: EventType) -> list[tuple[Any, set[str]]]:
    """Return each class or connection that builds a type's data, with the type's own personal fields."""
    if not definition.own_personal:
        return []
    paths = definition.select_fields(definition.own_personal)
    connected = [(_get_builder(connection), paths) for connection in find_connections(definition.name)]
    return [*definition.personal_by_class, *connected]


def _get_builder(connection: Connection) -> Any:
    """Return a connection's class, or else the connection, because a function can serve unrelated models."""
    return connection.schema_class or connection


def _list_types_using(schema_class: Any) -> list[str]:
    """Return the registered types whose schema or connection has the class, or a subclass of it."""
    uses = [(name, cls) for name, definition in _types.items() for cls in definition.schema_classes.values()]
    for connection in connections.values():
        uses += [(name, _get_builder(connection)) for name in connection.events.values() if name in _types]
    return [name for name, cls in uses if is_same_or_subclass(cls, schema_class)]


def refresh_types(names: Collection[str]) -> None:
    """Apply a new connection to the types that it emits."""
    clear_caches()
    for name in names:
        if name in _types:
            _store(_complete(_types[name]))


def clear_caches() -> None:
    """Forget what has been derived from the registered types and the connections."""
    _unregistered_types.clear()
    _class_fields.clear()
    _list_protected_model_types.cache_clear()


def _complete(definition: EventType) -> EventType:
    """Return a type with the changes that result from the other types and from its connections."""
    paths: set[str] = set()
    if definition.schema or definition.example is not None:
        for connection in find_connections(definition.name):
            paths |= connection.list_password_paths(definition.schema_source)
    return _inherit_personal_fields(omit_passwords(definition, frozenset(paths)))


def omit_passwords(definition: EventType, paths: frozenset[str]) -> EventType:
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


def _inherit_personal_fields(definition: EventType) -> EventType:
    """Add the personal fields that other types declare for the classes of a type and of its connections."""
    known = set(definition.personal)
    added: set[str] = set()
    for version, cls in definition.schema_classes.items():
        added |= definition.select_fields(_find_class_fields(cls) - known, version)
    for connection in find_connections(definition.name):
        if connection.schema_class not in definition.schema_classes.values():
            added |= _find_class_fields(_get_builder(connection)) - known
    if not added:
        return definition
    inherited = sorted((known | added) - set(definition.own_personal))
    return replace(definition, personal=(*definition.own_personal, *inherited))


def _find_class_fields(schema_class: Any) -> frozenset[str]:
    """Return the personal fields that the registered types declare for a class or its base classes."""
    paths = _class_fields.get(schema_class)
    if paths is None:
        paths = frozenset(
            path
            for definition in _types.values()
            for cls, own_paths in _list_declared_fields(definition)
            if is_same_or_subclass(schema_class, cls)
            for path in own_paths
        )
        _class_fields.set(schema_class, paths, math.inf)
    return paths


def _inspect_unregistered_type(name: str) -> _UnregisteredType:
    result = _unregistered_types.get(name)
    if result is None:
        known = {definition.name: definition for definition in list_protected_types()}
        personal = set(known.pop(name).personal) if name in known else set()
        intended_types = tuple(list_intended_types(name, known))
        personal.update(*(known[intended].personal for intended in intended_types))
        result = _UnregisteredType(tuple(sorted(personal)), intended_types)
        _unregistered_types.set(name, result, math.inf)
    return result


def list_protected_types() -> list[EventType]:
    """Return the registered types, followed by the connections' other types that have personal fields."""
    return [*event_types(), *_list_protected_model_types()]


@cache
def _list_protected_model_types() -> list[EventType]:
    names = sorted(list_model_event_types() - _types.keys()) if _types else []
    connected = (_inherit_personal_fields(EventType(name, is_registered=False)) for name in names)
    return [definition for definition in connected if definition.personal]


def get_personal_paths(name: str, schema_class: Any = None) -> tuple[str, ...]:
    """Return the personal fields of any type. An unregistered type has those of the types that it resembles.

    If the class that has built an event's data is known, pass it to add its personal fields.
    """
    paths = (_types.get(name) or _inspect_unregistered_type(name)).personal
    if schema_class is None:
        return paths
    return (*paths, *sorted(_find_class_fields(schema_class).difference(paths)))


def get_intended_types(name: str) -> tuple[str, ...] | None:
    """Return the known types that an unregistered type resembles, or None for a registered type."""
    return None if name in _types else _inspect_unregistered_type(name).intended_types


def _build_previous_schemas(name: str, version: int, schemas: Mapping[int, Any]) -> dict[int, Schema]:
    if not isinstance(schemas, Mapping) or any(number not in range(1, version) for number in schemas):
        raise ConfigurationError(
            f"the previous_schemas of {name} must map versions below {version} to schemas"
        )
    built = {number: build_schema(name, schema) or {} for number, schema in schemas.items()}
    for schema in built.values():
        compile_schema(name, schema)
    return built


def _serialize_example(name: str, example: Any, *, has_schema: bool) -> Any:
    """Return the example as JSON data."""
    try:
        return to_serialized_value(example)
    except (TypeError, ValueError, RecursionError) as error:
        if has_schema:
            raise ConfigurationError(f"the example of {name} cannot be written as JSON: {error}") from None
        logger.warning("The example of %s is ignored because it cannot be written as JSON: %s", name, error)
        return None


def _check_example(definition: EventType) -> None:
    """Raise ConfigurationError if the example contradicts the schema."""
    if definition.example is None or definition.find_schema_error(definition.example) is None:
        return
    # The example need not have a password, because the model may be connected after this registration.
    definition = omit_passwords(definition, find_password_paths(definition.schema_source))
    if violation := definition.find_schema_error(definition.example):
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


def event_types() -> tuple[EventType, ...]:
    """Return all registered event types, sorted by name."""
    return tuple(_types[name] for name in sorted(_types))


def list_active_types() -> tuple[EventType, ...]:
    """Return the registered event types that are not retired, sorted by name."""
    return tuple(definition for definition in event_types() if not definition.retired)


def is_retired(name: str) -> bool:
    """Return whether an event type is registered as retired."""
    return name in _types and _types[name].retired


def matches_only_retired(pattern: str) -> bool:
    """Return whether a subscription names a retired type, or a prefix whose registered types are retired."""
    if pattern == ALL_EVENTS_PATTERN or not pattern.endswith(WILDCARDS):
        return is_retired(pattern)
    definitions = match_event_types([pattern])
    return bool(definitions) and all(definition.retired for definition in definitions)


def warn_if_retired(name: str) -> None:
    """Log a warning the first time that this process emits a retired type."""
    if is_retired(name) and _retired_warnings.allow(name):
        logger.warning("An event of the retired type %s was emitted. It is sent as usual.", name)


def warn_if_misspelled(name: str, redactions: Redactions) -> None:
    """Log a warning the first time that this process emits a near miss of a known type or a REDACT rule."""
    if name in _types:
        return
    intended = get_intended_types(name) or list_misspelled_patterns(redactions, name)
    if intended and _spelling_warnings.allow(name):
        logger.warning(
            "The event type %s is not registered. Did you mean %s? Its events get the personal fields, "
            "REDACT rules and permission of that name. If it is intended, register it with event_type().",
            name,
            intended[0],
        )


def get_event_type(name: str) -> EventType | None:
    """Return the event type with this name, or None if it is not registered."""
    return _types.get(name)


def add_schema_version(name: str, attributes: str | None = None) -> str | None:
    """Add the current schema version of the event type `name` to the attributes of a new event.

    `attributes` is the JSON object that is stored in `OutboxEntry.attributes`. It is returned unchanged if
    the type is not registered, or if the type has no schema and is at version 1.
    """
    definition = _types.get(name)
    if definition is None or (definition.schema is None and definition.version == 1):
        return attributes
    return json.dumps({**(json.loads(attributes) if attributes else {}), SCHEMA_VERSION: definition.version})


def get_schema_versions() -> dict[str, int]:
    """Return the version of each event type that is past version 1."""
    return {each.name: each.version for each in event_types() if each.version > 1}


def match_event_types(
    patterns: Collection[str], among: Iterable[EventType] | None = None
) -> tuple[EventType, ...]:
    """Return the types that match patterns such as `*`, `order.paid` or `order.*`.

    By default, `among` is the registered types.
    """
    prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith(WILDCARDS))
    matches_everything = ALL_EVENTS_PATTERN in patterns
    return tuple(
        each
        for each in (event_types() if among is None else among)
        if matches_everything or each.name in patterns or each.name.startswith(prefixes)
    )


def get_required_permissions(patterns: Collection[str]) -> frozenset[str]:
    """Return the permissions required to subscribe to these event patterns, or to read these types.

    A pattern that matches no registered type needs the permissions of the types that it resembles, because it
    would receive their misspelled events.
    """
    sensitive = [definition for definition in _types.values() if definition.permission]
    if not sensitive:
        return frozenset()
    unknown = [pattern for pattern in patterns if pattern not in _types and not match_event_types([pattern])]
    resembled = [
        definition
        for definition in sensitive
        if any(
            respell_pattern(pattern, definition.name)
            if pattern.endswith(WILDCARDS)
            else definition.name in (get_intended_types(pattern) or ())
            for pattern in unknown
        )
    ]
    required = (*match_event_types(patterns, sensitive), *resembled)
    return frozenset(definition.permission for definition in required if definition.permission)


def build_lock_entries(redactions: Redactions) -> dict[str, dict[str, Any]]:
    """Return the content of a lock file. See `core/schemas/lock.py`."""
    entries = {}
    for definition in event_types():
        entry: dict[str, Any] = {"version": definition.version}
        if definition.schema:
            entry["schema"] = definition.published_schema
        if definition.personal:
            entry["personal"] = sorted(definition.personal)
        if definition.permission:
            entry["permission"] = definition.permission
        if redacted := definition.select_fields(list_redacted_paths(redactions, definition.name)):
            entry["redacted"] = sorted(redacted)
        if definition.retired:
            entry["retired"] = True
        entries[definition.name] = entry
    return entries
