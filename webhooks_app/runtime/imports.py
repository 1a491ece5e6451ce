"""Resolve the package's lazy imports before their first use."""

import sys
from collections.abc import Iterable
from types import LazyImportType, ModuleType


def resolve_lazy_imports(*, skipped: Iterable[str] = ()) -> list[ImportError]:
    """Resolve the lazy imports of the package's loaded modules, and of the modules that this loads.

    Return the errors.

    Args:
        skipped: the modules and packages, such as "admin", whose own imports stay lazy.
    """
    prefixes = tuple(f"webhooks_app.{name}." for name in skipped)
    seen: set[str] = set()
    errors = []
    while names := {name for name in list(sys.modules) if name.partition(".")[0] == "webhooks_app"} - seen:
        seen |= names
        for name in sorted(names):
            if not f"{name}.".startswith(prefixes):
                errors += _resolve(sys.modules[name])
    return errors


def _resolve(module: ModuleType) -> list[ImportError]:
    errors = []
    for name, value in list(vars(module).items()):
        if type(value) is LazyImportType:  # `isinstance()` would evaluate Django's lazy objects.
            try:
                getattr(module, name)
            except ImportError as error:
                errors.append(error)
    return errors
