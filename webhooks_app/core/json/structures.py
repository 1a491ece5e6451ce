"""Convert dataclass instances, pydantic models and enum members to dicts, lists and scalars."""

from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any, Final, TypeGuard

from ..validation import InvalidValue

# The types that `json` writes as objects. `frozendict` is not a subclass of `dict`.
OBJECT_TYPES: Final = (dict, frozendict)


def is_structure(value: object) -> bool:
    """Return whether `value` is a dataclass instance, a pydantic model instance or an enum member."""
    return isinstance(value, Enum) or is_dataclass(type(value)) or _is_pydantic_model(value)


def to_builtins(value: Any) -> Any:
    """Return a copy of `value` in which all structures and containers are plain dicts, lists and scalars.

    Other values are left as they are.

    Raises:
        RecursionError: The value contains itself or is nested too deeply.
        InvalidValue: Two keys become equal, or pydantic cannot serialize a model.
    """
    if isinstance(value, Enum):
        return to_builtins(value.value)
    if isinstance(value, OBJECT_TYPES):
        converted = {_convert_key(key): to_builtins(item) for key, item in value.items()}
        if len(converted) < len(value):
            raise InvalidValue("", "contains an enum key whose value equals another key")
        return converted
    if isinstance(value, list | tuple):
        return [to_builtins(item) for item in value]
    if _is_pydantic_model(value):
        # Fields are written under their aliases, so that the data matches the model's JSON schema.
        try:
            return value.model_dump(mode="json", by_alias=True)
        except ValueError:  # pydantic's own message is not used, because it can include the data.
            raise InvalidValue("", "contains a pydantic model that cannot be serialized as JSON") from None
    if is_dataclass(type(value)):
        return {field.name: to_builtins(getattr(value, field.name)) for field in fields(value)}
    return value


def is_enum_key(key: object) -> TypeGuard[Enum]:
    """Return whether `key` is an enum member whose value can be a JSON key."""
    return isinstance(key, Enum) and isinstance(key.value, str | int)


def _convert_key(key: object) -> object:
    return key.value if is_enum_key(key) else key


def _is_pydantic_model(value: object) -> bool:
    # pydantic is optional, so it is not imported.
    return hasattr(type(value), "__pydantic_serializer__") and hasattr(type(value), "model_dump")
