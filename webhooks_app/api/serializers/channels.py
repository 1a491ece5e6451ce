"""The request field for a list of channels."""

from ...core.matching.channels import MAX_CHANNEL_LENGTH, MAX_CHANNELS
from .fields import Array, Text


def build_channels_field(help_text: str, *, pattern: str = "[^,]+") -> Array:
    """Return a field for the channels of an event or an endpoint."""
    return Array(
        child=Text(max_length=MAX_CHANNEL_LENGTH, pattern=pattern),
        max_length=MAX_CHANNELS,
        example='["project_7"]',
        allow_null=True,
        help_text=help_text,
    )
