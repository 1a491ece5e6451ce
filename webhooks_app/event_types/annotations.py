"""Build the JSON Schema of a dataclass from its type annotations."""

import collections.abc
import dataclasses
import enum
import types
import typing
from annotationlib import Format, ForwardRef
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from django.utils.functional import Promise

from ..core.schemas.refs import DEFS, ROOT, Schema, unique_name, with_definitions
from ..exceptions import ConfigurationError
from .examples import to_serialized_value
lazy from .pydantic_schemas import build_pydantic_schema

# Each schema describes what `emit()` writes for the type. Subclasses come before their base classes.
_SCALARS: Final[dict[type, Schema]] = {
    bool: {"type": "boolean"},
    int: {"type": "integer"},
    float: {"type": "number"},
    str: {"type": "string"},
    Promise: {"type": "string"},
    type(None): {"type": "null"},
    Decimal: {"type": "string", "format": "decimal"},
    UUID: {"type": "string", "format": "uuid"},
    datetime: {"type": "string", "format": "date-time"},
    date: {"type": "string", "format": "date"},
    time: {"type": "string", "format": "time"},
    timedelta: {"type": "string", "format": "duration"},
}
_WRAPPERS: Final = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired)
_COLLECTIONS: Final = (
    collections.abc.Sequence,
    collections.abc.MutableSequence,
    collections.abc.Collection,
    collections.abc.Iterable,
)


def build_dataclass_schema(source: Any, *, allows_defaults: bool) -> Schema:
    """Return the schema of a dataclass. Raise ConfigurationError if a field's type is unsupported."""
    builder = _Builder(source, allows_defaults=allows_defaults)
    try:
        root = builder.define(source)
        # `define()` appends to `pending` when it finds further classes, so this loop also covers those.
        for name, annotation in builder.pending:
            builder.definitions[name] = builder.define(annotation, name)
    except NameError as error:
        raise ConfigurationError(
            f"cannot resolve an annotation of {builder.current_class_name}: {error}"
        ) from None
    return with_definitions(root, builder.definitions)


class _Builder:
    """Converts annotations. Each class or alias becomes one definition, so it can refer to itself."""

    def __init__(self, root: Any, *, allows_defaults: bool) -> None:
        self.allows_defaults = allows_defaults
        self.references = {root: ROOT}
        self.definitions: dict[str, Schema] = {}
        # The names and annotations of the definitions that have been referenced but must still be built.
        self.pending: list[tuple[str, Any]] = []
        # The classes seen so far, by name. They are used to resolve forward references to classes that are
        # not defined at module level.
        self.classes: dict[str, Any] = {}
        # The type arguments of the class that is being defined.
        self.type_arguments: dict[Any, Any] = {}
        self.current_class_name = ""

    def define(self, annotation: Any, name: str = "") -> Schema:
        """Return the definition of a dataclass, TypedDict, named tuple, pydantic model or type alias."""
        source = typing.get_origin(annotation) or annotation
        self.current_class_name = source.__name__
        parameters = getattr(source, "__parameters__", ())
        self.type_arguments = dict(zip(parameters, typing.get_args(annotation), strict=False))
        # A pydantic model.
        if hasattr(source, "model_json_schema"):
            template = f"{DEFS}{name}/$defs/{{model}}"
            return build_pydantic_schema(source, allows_defaults=self.allows_defaults, ref_template=template)
        # A type alias.
        if hasattr(source, "__value__"):
            return self.convert(source.__value__)
        hints = self._get_hints(source)
        if issubclass(source, tuple):
            return self._convert_tuple([hints.get(field, Any) for field in source._fields])
        if dataclasses.is_dataclass(source):
            fields = dataclasses.fields(source)
            hints = {field.name: hints[field.name] for field in fields}
            required = [
                field.name
                for field in fields
                if not self.allows_defaults or field.default is field.default_factory is dataclasses.MISSING
            ]
        else:
            required = [
                key
                for key, hint in hints.items()
                if key in source.__required_keys__ and typing.get_origin(hint) is not typing.NotRequired
            ]
        properties = {key: self.convert(hint) for key, hint in hints.items()}
        return {"type": "object", "properties": properties, "required": required}

    def _get_hints(self, source: Any) -> dict[str, Any]:
        self.classes[source.__name__] = source
        for names in (None, self.classes):
            with suppress(NameError):
                return typing.get_type_hints(source, localns=names, include_extras=True)
        # An unknown name is an error only if the schema needs it. That of a `ClassVar`, for example, is not.
        return typing.get_type_hints(source, include_extras=True, format=Format.FORWARDREF)

    def convert(self, annotation: Any) -> Schema:
        """Return the schema of an annotation."""
        annotation = self._unwrap(annotation)
        origin, arguments = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
        if origin in (Any, object) or isinstance(origin, typing.TypeVar):
            return {}
        if origin in (typing.Union, types.UnionType):
            return {"anyOf": [self.convert(argument) for argument in arguments]}
        if origin is typing.Literal or isinstance(origin, enum.EnumMeta):
            if isinstance(origin, type) and issubclass(origin, enum.Flag):
                return {"type": "integer"}
            values = [
                value.evaluate() if isinstance(value, ForwardRef) else value
                for value in arguments or annotation
            ]
            return {"enum": to_serialized_value(values)}
        # These attributes identify a dataclass, a TypedDict, a named tuple, a pydantic model and a type
        # alias.
        markers = ("__dataclass_fields__", "__required_keys__", "_fields", "model_json_schema", "__value__")
        if any(hasattr(origin, marker) for marker in markers):
            if annotation not in self.references:
                name = unique_name(origin.__name__, self.definitions)
                self.references[annotation], self.definitions[name] = DEFS + name, {}
                self.pending.append((name, annotation))
            return {"$ref": self.references[annotation]}
        return self._convert_builtin(origin, arguments)

    def _unwrap(self, annotation: Any) -> Any:
        """Substitute type arguments and remove wrappers such as Annotated and NewType."""
        if isinstance(annotation, ForwardRef):
            annotation = annotation.evaluate()  # This raises the NameError that names what is missing.
        if isinstance(annotation, typing.TypeVar):
            annotation = self.type_arguments.get(annotation, Any)
        elif typing.get_origin(annotation) and (parameters := getattr(annotation, "__parameters__", ())):
            annotation = annotation[tuple(self.type_arguments.get(each, Any) for each in parameters)]
        if typing.get_origin(annotation) in _WRAPPERS:
            return self._unwrap(typing.get_args(annotation)[0])
        if isinstance(annotation, typing.NewType):
            return self._unwrap(annotation.__supertype__)
        return type(None) if annotation is None else annotation

    def _convert_builtin(self, origin: Any, arguments: tuple[Any, ...]) -> Schema:
        if isinstance(origin, type):
            for scalar, schema in _SCALARS.items():
                if issubclass(origin, scalar):
                    return schema
            if origin is tuple and arguments and ... not in arguments:
                return self._convert_tuple(arguments)
            if issubclass(origin, collections.abc.Mapping):
                # The padding supplies Any if the annotation has no type arguments, as in a bare `dict` or
                # `list`.
                return {"type": "object", "additionalProperties": self.convert((*arguments, Any, Any)[1])}
            if issubclass(origin, list | tuple) or origin in _COLLECTIONS:
                return {"type": "array", "items": self.convert((*arguments, Any)[0])}
        raise ConfigurationError(
            f"cannot generate a schema for {origin!r} in {self.current_class_name}; "
            "use a type that emit() accepts, or pass a JSON Schema"
        )

    def _convert_tuple(self, annotations: collections.abc.Sequence[Any]) -> Schema:
        items = [self.convert(annotation) for annotation in annotations]
        return {"type": "array", "prefixItems": items, "minItems": len(items), "maxItems": len(items)}
