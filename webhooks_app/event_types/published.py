"""Event types as receivers get them, which is what every catalog and document describes.

The registered schema and example describe the data that the project emits. Validation, the lock file and
example events use those.
"""

import json
from dataclasses import dataclass, field, fields, replace
from functools import cache, cached_property
from typing import Any, Final

from ..core.events.field_names import is_covered
from ..core.events.payload import HASH, Rules, apply_rules
from ..core.events.versions import list_available_versions
from ..core.json.strict_json import encode_unchecked
from ..core.schemas.examples import build_example, is_expandable
from ..core.schemas.formats import intersect_formats, remove_unsatisfied_formats
from ..core.schemas.large_fields import allow_omitted_fields
from ..core.schemas.withheld import apply_rules_to_schema
from . import EventType
from .completion import complete_example
from .schemas import Schema, build_published_schema, build_schema

# Examples can be public, so they do not show a hash that was computed with the project's key.
_EXAMPLE_HASH: Final = "cd8d73495859b590.0W24roZn37Qw4FQ_6ZPsS80J50iIN5-rCu2Z_2cEaWk"


@dataclass(frozen=True)
class PublishedType(EventType):
    """An event type with the settings that change its data, which makes it a complete cache key.

    Attributes:
        rules: The rules for an endpoint that has not opted in to any personal field.
        has_converter: Whether PAYLOAD_CONVERTER is set.
        is_model_event: Whether a connected model emits the type, so that large fields can be omitted.
    """

    rules: Rules = field(default_factory=Rules)
    has_converter: bool = False
    is_model_event: bool = False

    @cached_property
    def sent_schema(self) -> Schema | None:
        """The normalized schema of the data that endpoints receive, or None without a schema."""
        if not self.schema:
            return self.schema
        exact = build_schema(self.name, self.schema_source, exact_formats=True)
        schema: Schema = build_published_schema(intersect_formats(self.schema, exact), self.personal)
        if self.is_model_event:
            schema = allow_omitted_fields(schema)
        return apply_rules_to_schema(
            remove_unsatisfied_formats(schema), self.rules, has_converter=self.has_converter
        )

    @cached_property
    def sent_example(self) -> Any:
        """The example as a new endpoint receives it, or None if there is none to show."""
        return self.redact_example(find_valid_example(self) if self.schema else self.example)

    def redact_example(self, example: Any) -> Any:
        """Return example data as a new endpoint receives it."""
        return json.loads(apply_rules(encode_unchecked(example), self.rules, lambda _: _EXAMPLE_HASH))

    @cached_property
    def previous_versions(self) -> dict[int, PublishedType]:
        """The type as it is sent in each earlier version that has a schema."""
        return {
            version: replace(
                self,
                version=version,
                schema=schema,
                schema_source=self.previous_sources.get(version),
                example=None,
                previous_schemas={},
            )
            for version, schema in sorted(self.previous_schemas.items())
        }

    @property
    def available_versions(self) -> list[int]:
        """The versions that an endpoint's owner can choose, oldest first."""
        return list_available_versions(self.version, self.previous_schemas, has_converter=self.has_converter)

    def is_dropped(self, path: str) -> bool:
        """Return whether REDACT keeps a field from every endpoint."""
        return is_covered(path, [rule_path for rule_path, action in self.rules.redact if action != HASH])


def find_valid_example(event_type: EventType) -> Any:
    """Return data that matches the type's schema: its example, `{}` or made-up data. None if none does."""
    if event_type.validator is not None and not is_expandable(event_type.normalized_schema):
        return event_type.example
    example = {} if event_type.example is None else event_type.example
    if event_type.find_schema_error(example) is None:
        return example
    schema = event_type.normalized_schema
    completed = [
        complete_example(event_type.name, example, schema, use_defaults=use_defaults)
        for use_defaults in (True, False)
        if event_type.example is not None
    ]
    candidates: tuple[Any, ...] = (*completed, build_example(schema), {})
    return next((data for data in candidates if event_type.find_schema_error(data) is None), None)


@cache
def build_published_type(
    event_type: EventType, rules: Rules, *, has_converter: bool, is_model_event: bool
) -> PublishedType:
    """Return the same instance for the same arguments, so that its schema is built once."""
    values = {member.name: getattr(event_type, member.name) for member in fields(EventType)}
    return PublishedType(**values, rules=rules, has_converter=has_converter, is_model_event=is_model_event)
