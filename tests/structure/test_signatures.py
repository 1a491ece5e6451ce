"""Mocks, pytest and Sphinx read signatures with `inspect.signature()`, which evaluates their annotations."""

import inspect
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest

from tests.compat.interface import PUBLIC, public_names


def iter_callables(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield a function, or a class with the methods and nested classes that the app has given it."""
    for attribute in ("fget", "func", "__func__"):
        value = getattr(value, attribute, None) or value
    if not callable(value) or not str(getattr(value, "__module__", "")).startswith("webhooks_app"):
        return
    yield name, value
    for cls in value.__mro__ if inspect.isclass(value) else ():
        for key, member in vars(cls).items():
            if not inspect.isclass(member) or member.__qualname__ == f"{cls.__qualname__}.{key}":
                yield from iter_callables(f"{name}.{key}", member)


@pytest.mark.parametrize("path", PUBLIC)
def test_public_signatures_can_be_inspected(path: str):
    module = import_module(path)
    problems = {}
    for public_name in public_names(path):
        for name, function in iter_callables(public_name, getattr(module, public_name)):
            try:
                inspect.signature(function)
            except ValueError:  # A class that inherits a built-in constructor has no signature.
                assert inspect.isclass(function)
            except NameError as error:
                problems[name] = str(error)
    assert problems == {}
