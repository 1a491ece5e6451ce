"""Finds internal names that differ between the revisions that `--against` supports (0.2.0 and later).

When you rename something that a benchmark imports, pass both names to `load_internal()`.
"""

from importlib import import_module
from pathlib import Path
from typing import Any

import webhooks_app

PACKAGE = Path(webhooks_app.__file__).parent


def load_internal(*paths: str) -> Any:
    """Return the first object that exists. Each path is `module:name`, relative to `webhooks_app`."""
    for path in paths:
        module_name, name = path.split(":")
        # Check for the file first, because an editable install can supply modules from another revision.
        location = PACKAGE.joinpath(*module_name.split("."))
        if location.with_suffix(".py").exists() or (location / "__init__.py").exists():
            module = import_module(f"webhooks_app.{module_name}")
            if hasattr(module, name):
                return getattr(module, name)
    raise ImportError(f"{PACKAGE} has none of these names: {', '.join(paths)}")


def get_renamed(instance: object, name: str, old_name: str) -> Any:
    """Return an attribute that older revisions call `old_name`."""
    return getattr(instance, name if hasattr(instance, name) else old_name)
