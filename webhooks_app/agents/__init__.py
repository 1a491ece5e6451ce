"""Webhook subscriptions for AI agents: A2A push notifications and MCP Events.

Each subscription is stored as an ordinary endpoint. The request bodies are in `core.formats`.
"""

from typing import TYPE_CHECKING

from ..core.lazy_exports import build_getattr

if TYPE_CHECKING:
    from . import a2a, mcp

__all__ = ["a2a", "mcp"]

# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:
    __getattr__ = build_getattr(__name__, {})
