"""Let a DRF field read a method whose annotations name an import for type checking only.

DRF reads the signature of a method in a field's `source` to find out whether it needs arguments. That
evaluates the annotations, and raises NameError. DRF has no hook for this, so its function is wrapped after
the first such error. The wrapper changes nothing outside the serializer of a connected model.
"""

from annotationlib import Format
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from inspect import signature
from typing import Any

_is_serializing: ContextVar[bool] = ContextVar("webhooks_is_serializing", default=False)


def call_serializer[T](serialize: Callable[[], T]) -> T:
    """Call a function that may use DRF serializers. After a NameError, it is called once more."""
    token = _is_serializing.set(True)
    try:
        try:
            return serialize()
        except NameError:
            _install()
        return serialize()
    finally:
        _is_serializing.reset(token)


@cache
def _install() -> None:
    from rest_framework import fields, relations  # A project whose serializers are functions needs neither.

    original = fields.is_simple_callable

    def is_simple_callable(value: Any) -> bool:
        try:
            return bool(original(value))
        except NameError:
            if not _is_serializing.get():
                raise
        return all(
            parameter.default is not parameter.empty
            or parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
            for parameter in signature(value, annotation_format=Format.FORWARDREF).parameters.values()
        )

    for module in (fields, relations):
        vars(module)["is_simple_callable"] = is_simple_callable
