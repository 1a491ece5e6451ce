"""The ways in which body formats affect delivery, apart from rendering.

The delivery pipeline calls `get_traits()`, so that it does not have to check for specific format names.
"""

from collections.abc import Mapping
from typing import Final

from ..ids import message_id
from . import MCP, mcp


class FormatTraits:
    """The delivery behavior of most formats."""

    def get_message_id(self, event_id: str, event_type: str, endpoint_id: str) -> str:
        """Return the value of the `webhook-id` header."""
        return event_id

    def reports_gap(self, source: str, error: str) -> bool:
        """Return whether to notify the receiver that a delivery finished without success with `error`.

        `source` is the endpoint's `source` field, in which an MCP subscription stores its cursor.
        """
        return False


class _McpTraits(FormatTraits):
    """MCP has a message ID per subscription, and reports gaps to clients that subscribed with a cursor."""

    def get_message_id(self, event_id: str, event_type: str, endpoint_id: str) -> str:
        return message_id(endpoint_id, event_id, event_type)

    def reports_gap(self, source: str, error: str) -> bool:
        return source.startswith(mcp.CURSOR_PREFIX) and error not in mcp.ERRORS_WITHOUT_GAP_NOTICE


_DEFAULT: Final = FormatTraits()
_TRAITS: Final[Mapping[str, FormatTraits]] = {MCP: _McpTraits()}


def get_traits(format_name: str) -> FormatTraits:
    """Return the delivery behavior of a format."""
    return _TRAITS.get(format_name, _DEFAULT)
