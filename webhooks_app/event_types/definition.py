"""The description of one event type."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from django.utils.functional import Promise

from ..core.events.changed_fields import PREVIOUS
from ..core.events.versions import PinnedVersions
from ..core.schemas.paths import remove_properties
from ..core.schemas.refs import normalize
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
from .sources import get_schema_class
lazy from ..core.schemas.previous_values import declare_previous_values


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
    # The arguments alone, without built schemas. A new connection describes the type again from them.
    declaration: EventType | None = field(default=None, repr=False, compare=False)
    # Whether the schemas and the example are still missing, because building them needs the database.
    is_pending: bool = field(default=False, repr=False)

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

    def find_fatal_error(self, data: Any) -> SchemaViolation | None:
        """Return the first validation error other than a missing field that the schema's class can supply."""
        return self.find_schema_error(data) and find_first_error(self._lenient_validator, data)

    @cached_property
    def _lenient_validator(self) -> Validator:
        schema = build_schema(self.name, self.schema_source, allows_defaults=True) or {}
        if self.password_paths:
            schema = remove_properties(normalize(schema), self.password_paths)
        if has_path(self.normalized_schema, PREVIOUS):
            schema = declare_previous_values(schema)
        return compile_schema(self.name, schema)


def _declares(schema: Schema, source: Any, path: str) -> bool:
    # A serializer's write-only field is not in the schema, but the project can still put it in an event.
    return has_path(schema, path) or has_write_only_path(source, path)
