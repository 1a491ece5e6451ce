"""Build the JSON Schema of a DRF serializer's output.

drf-spectacular describes input and output together, and guesses "string" for types that it cannot
infer. Events are validated against the schema, so this module describes only the output and allows any value
where the type is unknown.
"""

# mypy: disable-error-code="no-untyped-call"
import json
import re
from annotationlib import Format, ForwardRef
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from inspect import getdoc
from typing import Any, Final, get_args, get_origin, get_type_hints
from uuid import UUID

from django.core.validators import RegexValidator
from django.db import models
from drf_spectacular.drainage import GENERATOR_STATS, get_override, has_override
from drf_spectacular.extensions import OpenApiSerializerFieldExtension
from drf_spectacular.openapi import AutoSchema
from drf_spectacular.plumbing import (
    ComponentRegistry,
    UnableToProceedError,
    append_meta,
    is_field,
    is_serializer,
    resolve_type_hint,
)
from rest_framework import ISO_8601, serializers
from rest_framework.settings import api_settings
from rest_framework.utils.encoders import JSONEncoder
from rest_framework.views import APIView

from ..core.schemas.examples import EXAMPLE_ADDRESS, EXAMPLE_TIME, EXAMPLE_UUID
from ..core.schemas.refs import ANNOTATIONS, DEFS, ROOT, Schema, map_subschemas, unique_name, with_definitions
from .examples import to_serialized_value
from .spectacular import isolated_settings

_COMPONENTS_PREFIX: Final = "#/components/schemas/"
_DECIMAL_SCHEMA: Final = {"type": "string", "format": "decimal"}
_EXAMPLE_DURATION: Final = timedelta(hours=1)


def build_serializer_schema(
    source: Any,
    *,
    include_write_only: bool = False,
    exact_formats: bool = False,
    allows_defaults: bool = False,
) -> Schema:
    """Return the schema of `.data` for a serializer class or instance.

    The schema can contain OpenAPI's `nullable` keyword, which the caller must convert to JSON Schema.
    """
    inspector = _OutputSchema(
        include_write_only=include_write_only, exact_formats=exact_formats, allows_defaults=allows_defaults
    )
    view = APIView()
    view.request = view.format_kwarg = None
    inspector.view = view
    with isolated_settings({"OAS_VERSION": "3.0.3"}), GENERATOR_STATS.silence():
        root = inspector._map_serializer_field(source() if isinstance(source, type) else source, "response")
        definitions = inspector.registry.build({}).get("schemas", {})
    root = root or {"type": "object"}
    root_reference = root.get("$ref")
    if root_reference:
        root = definitions.pop(root_reference.removeprefix(_COMPONENTS_PREFIX))

    def convert(node: Any) -> Any:
        if not isinstance(node, dict | frozendict):
            return node
        result = _to_json_schema(map_subschemas(node, convert))
        if reference := result.get("$ref"):
            result["$ref"] = (
                ROOT if reference == root_reference else reference.replace(_COMPONENTS_PREFIX, DEFS)
            )
        return result

    schema = with_definitions(convert(root), {name: convert(each) for name, each in definitions.items()})
    return dict(json.loads(json.dumps(schema, cls=JSONEncoder)))


def _to_json_schema(schema: dict[str, Any]) -> dict[str, Any]:
    """Convert the keywords of one OpenAPI 3.0 schema, except `nullable`, to JSON Schema."""
    schema.pop("x-spec-enum-id", None)
    # `oneOf` rejects a value that matches two branches, and drf-spectacular's branches can overlap. For
    # example, "" matches both the branch for a blank value and the branch for a string of format "email".
    if "oneOf" in schema and "anyOf" not in schema:
        schema["anyOf"] = schema.pop("oneOf")
    # In OpenAPI 3.0, `exclusiveMinimum` is a flag that modifies `minimum`. In JSON Schema, it is the number.
    for exclusive, inclusive in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
        if isinstance(schema.get(exclusive), bool) and schema.pop(exclusive) and inclusive in schema:
            schema[exclusive] = schema.pop(inclusive)
    if "enum" in schema:
        schema["enum"] = to_serialized_value(schema["enum"])
    return schema


class _OutputSchema(AutoSchema):
    def __init__(self, *, include_write_only: bool, exact_formats: bool, allows_defaults: bool) -> None:
        super().__init__()
        self.include_write_only = include_write_only
        self.exact_formats = exact_formats
        self.allows_defaults = allows_defaults
        self.registry, self.method, self.path = ComponentRegistry(), "GET", "/"
        self.names: dict[tuple[Any, ...], str] = {}

    def _get_serializer_name(self, serializer: Any, direction: Any, bypass_extensions: bool = False) -> str:
        """Give different names to serializers that have the same name but different classes or fields."""
        # `serializer` is not always a serializer instance. drf-spectacular also passes the classes that its
        # extensions describe, such as pydantic models.
        if getattr(serializer, "context", None) == {}:
            serializer.context.update(request=None)
        is_class = isinstance(serializer, type)
        key = (serializer,) if is_class else (type(serializer), *getattr(serializer, "fields", ()))
        if key not in self.names:
            name = super()._get_serializer_name(serializer, direction, bypass_extensions)
            self.names[key] = unique_name(name, self.names.values())
        return self.names[key]

    def _map_basic_serializer(self, serializer: Any, direction: Any) -> Any:
        schema = super()._map_basic_serializer(serializer, direction)
        properties = schema.get("properties", {})
        for name in properties:
            field = serializer.fields[name]
            properties[name] = _allow_empty_values(field, properties[name])
            if name in schema.get("required", ()) and _can_be_omitted(field):
                schema["required"].remove(name)
            if not self.allows_defaults and _is_always_written(field):
                schema["required"] = sorted({*schema.get("required", ()), name})
        return schema

    def _map_serializer_field(self, field: Any, direction: Any, bypass_extensions: bool = False) -> Any:
        if getattr(field, "write_only", False) and not self.include_write_only:
            return None
        if is_field(field) and isinstance(declared := get_override(field, "field"), frozendict):
            return append_meta(dict(declared), self._get_serializer_field_meta(field, direction))
        if not is_field(field) or _has_declared_schema(field):
            return super()._map_serializer_field(field, direction, bypass_extensions)
        if (corrected := _get_corrected_schema(field)) is not None:
            return corrected | self._get_serializer_field_meta(field, direction)
        schema = super()._map_serializer_field(field, direction, bypass_extensions)
        example = _build_field_example(field)
        # A field has an example if it has a format of its own. A file's URL can be relative.
        has_other_format = isinstance(example, str) or isinstance(field, serializers.FileField)
        if self.exact_formats and schema and (has_other_format or _can_be_blank(field)):
            schema.pop("format", None)
        if example is not None:
            return schema | {"examples": [to_serialized_value(example)]}
        return schema

    def _map_response_type_hint(self, method: Any) -> Any:
        if declared := get_override(method, "field"):
            return (
                dict(declared)
                if isinstance(declared, frozendict)
                else super()._map_response_type_hint(method)
            )
        function = method.func if isinstance(method, partial) else method
        try:
            hint = _normalize_hint(get_type_hints(function, format=Format.FORWARDREF)["return"])
            if not (is_serializer(hint) or is_field(hint) or isinstance(hint, dict)):
                resolve_type_hint(hint)
        except KeyError, NameError, UnableToProceedError:
            return {}

        # drf-spectacular evaluates all annotations, so it gets a function that has only the return type.
        def substitute() -> None: ...

        substitute.__annotations__ = {"return": hint}
        substitute.__doc__ = getdoc(function)
        schema = super()._map_response_type_hint(substitute)
        if _contains_mixed_tuple(hint):
            schema = _without_tuple_item_types(schema)
        return _allow_decimal_strings(schema) if _contains_decimal(hint) else schema

    def _insert_field_validators(self, field: Any, schema: Any) -> None:
        super()._insert_field_validators(field, schema)
        # Remove a pattern that JSON Schema would interpret differently. JSON Schema has no regex flags and no
        # inverse match, and its \w matches only ASCII characters.
        regexes: list[Any] = [each for each in field.validators if isinstance(each, RegexValidator)]
        if any(
            each.inverse_match or each.regex.flags & ~(re.UNICODE | re.ASCII) or r"\w" in each.regex.pattern
            for each in regexes
        ):
            for branch in schema.get("oneOf", [schema]):
                branch.pop("pattern", None)


def _normalize_hint(hint: Any) -> Any:
    """Replace `frozendict`, which drf-spectacular does not know. Raise NameError for an unknown name."""
    if isinstance(hint, ForwardRef):
        raise NameError(hint.__forward_arg__)
    if hint is frozendict:
        return dict
    origin = get_origin(hint)
    arguments = tuple(map(_normalize_hint, get_args(hint)))
    if origin is frozendict:
        origin = dict
    elif arguments == get_args(hint):
        return hint
    return origin[arguments]


def _contains_mixed_tuple(hint: Any) -> bool:
    """Return whether a type hint contains a tuple whose items have different types."""
    arguments = get_args(hint)
    is_mixed = get_origin(hint) is tuple and any(each not in (arguments[0], ...) for each in arguments)
    return is_mixed or any(map(_contains_mixed_tuple, arguments))


def _without_tuple_item_types(schema: Any) -> Any:
    """Allow any items in a tuple, because drf-spectacular gives every item the type of the first item."""
    if not isinstance(schema, dict):
        return schema
    result = map_subschemas(schema, _without_tuple_item_types)
    is_tuple = "items" in result and result.keys() & {"maxItems", "maxLength"}
    return result | {"items": {}} if is_tuple else result


def _contains_decimal(hint: Any) -> bool:
    return hint is Decimal or any(map(_contains_decimal, getattr(hint, "__args__", ())))


def _allow_decimal_strings(schema: Any) -> Any:
    """Allow a string wherever a number is declared, because `emit()` writes a Decimal as a string."""
    if not isinstance(schema, dict):
        return schema
    result = map_subschemas(schema, _allow_decimal_strings)
    return result | {"type": ["number", "string"]} if result.get("type") == "number" else result


def _is_overridden(method: Any) -> bool:
    return not method.__module__.startswith("rest_framework.")


def _has_declared_schema(field: Any) -> bool:
    return has_override(field, "field") or OpenApiSerializerFieldExtension.get_match(field) is not None


def _get_corrected_schema(field: Any) -> dict[str, Any] | None:
    """Return the schema of a field that drf-spectacular describes incorrectly.

    An empty schema, `{}`, allows any value. None means that drf-spectacular's schema should be used.
    """
    # The project overrides `to_representation()`, so the type of the output is unknown.
    if _is_overridden(type(field).to_representation):
        return {}
    if isinstance(field, serializers.ChoiceField):
        return _build_mixed_choices_schema(field)
    if isinstance(field, serializers.DecimalField):
        is_string = getattr(field, "coerce_to_string", api_settings.COERCE_DECIMAL_TO_STRING)
        return None if is_string else dict(_DECIMAL_SCHEMA)
    if isinstance(field, getattr(serializers, "BigIntegerField", ())):
        is_string = getattr(field, "coerce_to_string", api_settings.COERCE_BIGINT_TO_STRING)
        return {"type": "string"} if is_string else None
    if isinstance(field, serializers.UUIDField) and field.uuid_format == "int":
        return {"type": "integer"}
    model_typed_fields = (
        serializers.ReadOnlyField,
        serializers.PrimaryKeyRelatedField,
        serializers.SlugRelatedField,
    )
    if not isinstance(field, model_typed_fields) or getattr(field, "queryset", None) is not None:
        return None
    # drf-spectacular infers the type of these fields from the model. If the field's `source` is not an
    # attribute of the model, the type is unknown, so any value is allowed. With `many=True`, `source` is set
    # on the parent field.
    declared_field = field.parent if isinstance(field.parent, serializers.ManyRelatedField) else field
    return None if getattr(field, "pk_field", None) or _follow_source(declared_field) else {}


def _build_field_example(field: Any) -> str | timedelta | None:
    """Return an example for a field whose schema does not describe the format of its strings."""
    if isinstance(field, serializers.DurationField):
        limits = [limit for limit in (field.min_value, field.max_value) if isinstance(limit, timedelta)]
        example: str | timedelta = field.to_representation(limits[0] if limits else _EXAMPLE_DURATION)
        return example
    if isinstance(field, serializers.ReadOnlyField):
        steps = _follow_source(field)
        return _EXAMPLE_DURATION if steps and isinstance(steps[-1], models.DurationField) else None
    if isinstance(field, serializers.IPAddressField) and field.protocol == "both":
        return EXAMPLE_ADDRESS
    if isinstance(field, serializers.UUIDField) and field.uuid_format != "hex_verbose":
        return str(field.to_representation(UUID(EXAMPLE_UUID)))
    for field_class, default_format in (
        (serializers.DateTimeField, api_settings.DATETIME_FORMAT),
        (serializers.DateField, api_settings.DATE_FORMAT),
        (serializers.TimeField, api_settings.TIME_FORMAT),
    ):
        time_format = getattr(field, "format", default_format)
        if isinstance(field, field_class) and time_format and time_format.lower() != ISO_8601:
            return datetime.fromisoformat(EXAMPLE_TIME).strftime(str(time_format))
    return None


def _build_mixed_choices_schema(field: Any) -> dict[str, Any] | None:
    """Return the schema of a choice field whose values are not all strings or all integers."""
    if any(all(isinstance(value, kind) for value in field.choices) for kind in (str, int)):
        return None
    values = {"enum": list(field.choices)}
    return (
        {"type": "array", "items": values} if isinstance(field, serializers.MultipleChoiceField) else values
    )


def _follow_source(field: Any) -> list[Any]:
    """Look up each part of a serializer field's dotted `source` on the serializer's model.

    Return a model field for each part, or the part's name if it is another kind of attribute. Return an empty
    list if any part is not an attribute of its model.
    """
    model = getattr(getattr(field.parent, "Meta", None), "model", None)
    steps = []
    for name in getattr(field, "source_attrs", ()):
        if model is None or not hasattr(model, name):
            return []
        fields = {each.name: each for each in model._meta.get_fields()}
        fields |= {each.attname: each for each in model._meta.concrete_fields}
        steps.append(fields.get(name, name))
        model = getattr(steps[-1], "related_model", None)
    return steps


def _is_nullable(model_field: Any) -> bool:
    return getattr(model_field, "null", False) and not (model_field.one_to_many or model_field.many_to_many)


def _can_be_omitted(field: Any) -> bool:
    """Return whether DRF can leave the field out of its output.

    DRF skips an optional field if the instance lacks the field's `source`, or if a relation on the way to
    that source is None.
    """
    if field.required or field.allow_null or not field.source_attrs:
        return False
    steps = _follow_source(field)
    if len(field.source_attrs) == 1:
        # An attribute that the model lacks is usually an annotation, which only some querysets have.
        return not steps and isinstance(field.parent, serializers.ModelSerializer)
    return not steps or any(map(_is_nullable, steps[:-1]))


def _is_always_written(field: Any) -> bool:
    """Return whether the output is known to have the field, whether or not the input needs it."""
    if _is_overridden(type(field.parent).to_representation) or _is_overridden(type(field).get_attribute):
        return False
    has_default = field.default is not serializers.empty and not getattr(field.root, "partial", False)
    if field.required or field.allow_null or has_default or not field.source_attrs:
        return True
    steps = _follow_source(field)
    # A missing row at the reverse side of a one-to-one relation makes the field null.
    return bool(steps) and not any(_is_nullable(step) and step.concrete for step in steps[:-1])


def _can_be_blank(field: Any) -> bool:
    steps = _follow_source(field)
    is_blank = steps and getattr(steps[-1], "blank", False) and steps[-1].empty_strings_allowed
    return bool(is_blank or getattr(field, "allow_blank", False))


def _allow_empty_values(field: Any, schema: dict[str, Any]) -> dict[str, Any]:
    """Allow the None and "" that a model can hold, even if the serializer rejects them as input."""
    steps = _follow_source(field)
    rejects_blank = schema.keys() & {"pattern", "minLength"} or "" not in schema.get("enum", [""])
    if _can_be_blank(field) and rejects_blank:
        outer = {key: value for key, value in schema.items() if key in ANNOTATIONS}
        inner = {key: value for key, value in schema.items() if key not in ANNOTATIONS}
        schema = outer | {"anyOf": [inner, {"type": "string", "maxLength": 0}]}
    is_optional_file = isinstance(field, serializers.FileField) and not field.required
    if is_optional_file or field.default is None or any(map(_is_nullable, steps)):
        return schema | {"nullable": True}
    return schema
