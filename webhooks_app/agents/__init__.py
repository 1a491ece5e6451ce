"""Webhook subscriptions for AI agents: A2A push notifications and MCP Events.

Each subscription is stored as an ordinary endpoint. The request bodies are in `core.formats`.
"""

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from . import a2a, mcp

__all__ = ["a2a", "mcp"]


# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> ModuleType:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f".{name}", __name__)
