"""Build the JSON Schema of a pydantic model. pydantic is optional, so it is imported on first use."""

from contextlib import suppress
from typing import Any


def build_pydantic_schema(
    model: Any, *, exact_formats: bool = False, allows_defaults: bool = False, **options: Any
) -> dict[str, Any]:
    """Return the schema of a model's output. See `build_schema()` for the flags."""
    requires_defaults = not (allows_defaults or _has_own_output(model))
    # A class with a method of its own may not accept a generator, and does not need pydantic.
    if exact_formats or requires_defaults:
        with suppress(ImportError, TypeError):
            generator = _build_generator(exact_formats=exact_formats, requires_defaults=requires_defaults)
            return dict(model.model_json_schema(mode="serialization", schema_generator=generator, **options))
    return dict(model.model_json_schema(mode="serialization", **options))


def _has_own_output(model: Any) -> bool:
    """Return whether a model replaces one of pydantic's methods, so that its fields may be left out."""
    methods = (model.model_json_schema, getattr(model, "model_dump", None))
    return any(getattr(method, "__module__", None) != "pydantic.main" for method in methods)


def _build_generator(*, exact_formats: bool, requires_defaults: bool) -> type:
    from pydantic.json_schema import GenerateJsonSchema
    from pydantic_core.core_schema import DatetimeSchema

    class OutputSchema(GenerateJsonSchema):
        # Whether the class whose fields are next writes all of them. A `@model_serializer` may not.
        writes_all_fields = False

        def generate_inner(self, schema: Any) -> dict[str, Any]:
            if schema["type"] in ("model", "dataclass"):
                self.writes_all_fields = "serialization" not in schema
            result = super().generate_inner(schema)
            if "required" in result:  # Two fields can have the same alias, as is common in django-ninja.
                result["required"] = list(dict.fromkeys(result["required"]))
            return result

        def field_is_required(self, field: Any, total: bool) -> bool:
            is_written = requires_defaults and self.writes_all_fields and not _can_be_omitted(field)
            return is_written or super().field_is_required(field, total)

        def datetime_schema(self, schema: DatetimeSchema) -> dict[str, Any]:
            """Describe a naive datetime as a plain string, because `date-time` requires an offset."""
            result = super().datetime_schema(schema)
            if exact_formats and schema.get("tz_constraint") == "naive":
                result.pop("format", None)
            return result

    return OutputSchema


def _can_be_omitted(schema: Any) -> bool:
    """Return whether a field's core schema is a key of a TypedDict, has `exclude_if` or allows `MISSING`."""
    if not isinstance(schema, dict):
        return False
    if schema["type"] in ("typed-dict-field", "missing-sentinel") or schema.get("serialization_exclude_if"):
        return True
    return any(map(_can_be_omitted, [schema.get("schema"), *schema.get("choices", ())]))
