"""The registry of the project's event types, with their schemas, examples and personal fields.

Register types in `AppConfig.ready()`. Unregistered types can be emitted too.

A personal field is a part of an event's data that is sent only to endpoints that have opted in to it.
"""

import json
import logging
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from django.utils.functional import Promise

from ..core.events.redaction import Redactions, list_redacted_paths
from ..core.events.versions import SCHEMA_VERSION, PinnedVersions
from ..core.matching.subscriptions import (
    ALL_EVENTS_PATTERN,
    EVENT_TYPE,
    EVENT_TYPE_RULE,
    MAX_PATTERN_LENGTH,
    WILDCARDS,
)
from ..core.schemas.refs import normalize
from ..exceptions import ConfigurationError
from ..runtime.cache import ExpiringCache
from ..runtime.logs import LogLimiter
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

logger = logging.getLogger("webhooks_app.pipeline")

MAX_VERSION = 1_000

_retired_warnings = LogLimiter(seconds=math.inf)
_spelling_warnings = LogLimiter(seconds=math.inf)
# The unregistered names that have been compared, each with the number of types that were registered then.
_compared_names: ExpiringCache[str, int] = ExpiringCache(max_entries=1_000)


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
        return {path for path in paths if not schema or _declares(schema, source, path)}

    def find_schema_error(self, data: Any) -> SchemaViolation | None:
        """Return the first validation error in parsed JSON data, or None if the data is valid."""
        return None if self.validator is None else find_first_error(self.validator, data)


def _declares(schema: Schema, source: Any, path: str) -> bool:
    # A serializer's write-only field is not in the schema, but the project can still put it in an event.
    return has_path(schema, path) or has_write_only_path(source, path)


_types: dict[str, EventType] = {}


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
            They can include fields that only `previous_schemas` have.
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
        example=None if example is None else _validate_example(name, example, validator),
        title=title,
        version=version,
        schema=json_schema,
        personal=tuple(personal),
        validator=validator,
        previous_schemas=_build_previous_schemas(name, version, previous_schemas or {}),
        retired=retired,
        schema_source=schema,
        previous_sources=dict(previous_schemas or {}),
    )
    _check_personal_paths(definition)
    existing = _types.get(name)
    if existing is None or existing.is_generated:
        _types[name] = definition
    elif existing != definition:
        raise ConfigurationError(f"the event type {name} is registered twice, with different arguments")
    return definition


def register_generated_type(definition: EventType) -> None:
    """Register a type that `connect_model()` has described."""
    _types[definition.name] = definition


def _build_previous_schemas(name: str, version: int, schemas: Mapping[int, Any]) -> dict[int, Schema]:
    if not isinstance(schemas, Mapping) or any(number not in range(1, version) for number in schemas):
        raise ConfigurationError(
            f"the previous_schemas of {name} must map versions below {version} to schemas"
        )
    built = {number: build_schema(name, schema) or {} for number, schema in schemas.items()}
    for schema in built.values():
        compile_schema(name, schema)
    return built


def _validate_example(name: str, example: Any, validator: Validator | None) -> Any:
    """Return the example as receivers get it. Raise ConfigurationError if it contradicts the schema."""
    try:
        serialized = to_serialized_value(example)
    except (TypeError, ValueError, RecursionError) as error:
        if validator is not None:
            raise ConfigurationError(f"the example of {name} cannot be written as JSON: {error}") from None
        logger.warning("The example of %s is ignored because it cannot be written as JSON: %s", name, error)
        return None
    if validator is None or (violation := find_first_error(validator, serialized)) is None:
        return serialized
    raise ConfigurationError(f"the example for {name} does not match its schema: {violation}")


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


def warn_if_misspelled(name: str) -> None:
    """Log a warning the first time that this process emits a near miss of a registered type."""
    if not _types or name in _types or _compared_names.get(name) == len(_types):
        return
    from ..core.events.spelling import find_intended_type

    _compared_names.set(name, len(_types), math.inf)
    intended_name = find_intended_type(name, tuple(_types))
    if intended_name is not None and _spelling_warnings.allow(name):
        logger.warning(
            "The event type %s is not registered, so its events are sent without a schema, a permission or "
            "protection for personal fields. Did you mean %s? If not, register the type with event_type().",
            name,
            intended_name,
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


def match_event_types(patterns: Collection[str]) -> tuple[EventType, ...]:
    """Return the registered types that match patterns such as `*`, `order.paid` or `order.*`."""
    prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith(WILDCARDS))
    matches_everything = ALL_EVENTS_PATTERN in patterns
    return tuple(
        each
        for each in event_types()
        if matches_everything or each.name in patterns or each.name.startswith(prefixes)
    )


def get_required_permissions(patterns: Collection[str]) -> frozenset[str]:
    """Return the permissions required to subscribe to these event patterns."""
    return frozenset(each.permission for each in match_event_types(patterns) if each.permission)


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
