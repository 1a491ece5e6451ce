"""A generator for the schemas of pydantic models. Import it only for such a model: pydantic is optional."""

from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core.core_schema import DatetimeSchema


class ExactFormats(GenerateJsonSchema):
    """Omits the formats that a field's values do not satisfy."""

    def datetime_schema(self, schema: DatetimeSchema) -> JsonSchemaValue:
        """Describe a naive datetime as a plain string, because the format `date-time` requires an offset."""
        result = super().datetime_schema(schema)
        if schema.get("tz_constraint") == "naive":
            result.pop("format", None)
        return result
