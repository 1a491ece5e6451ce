"""Package attributes that are imported on first use."""

from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import Any


def build_getattr(package: str, modules: Mapping[str, str]) -> Callable[[str], Any]:
    """Return a module `__getattr__` that imports each name from its module, relative to `package`.

    The package's own modules are attributes too.
    """

    def import_attribute(name: str) -> Any:
        if name in modules:
            return getattr(import_module(modules[name], package), name)
        if name.isidentifier() and not name.startswith("_") and find_spec(f"{package}.{name}"):
            return import_module(f".{name}", package)
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return import_attribute
