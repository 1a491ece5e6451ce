"""Validate and store channels, which are labels on an event, such as a project or a region.

An endpoint that lists channels receives only the events that have at least one of those channels.
"""

from collections.abc import Sequence, Set
from typing import Final

from ..ids import stringify_id
from ..text.texts import translatable
from ..text.trimming import trim
from ..validation import InvalidValue

MAX_CHANNELS: Final = 10
MAX_CHANNEL_LENGTH: Final = 128
# An event's channels are stored in one text column, so a name cannot contain the separator.
SEPARATOR: Final = ","


def clean_channels(value: object) -> list[str] | None:
    """Validate a list of channels and return its distinct names, or None if it is empty."""
    if value is None:
        return None
    if not isinstance(value, list | tuple | Set):
        raise InvalidValue("channels", 'must be a list such as ["project_7"]')
    if len(value) > MAX_CHANNELS:
        raise InvalidValue("channels", translatable("must have at most {limit} channels", limit=MAX_CHANNELS))
    items = sorted(value, key=str) if isinstance(value, Set) else value
    names = [clean_channel(f"channels/{index}", item) for index, item in enumerate(items)]
    return list(dict.fromkeys(names)) or None


def clean_channel(path: str, value: object) -> str:
    """Validate and trim a channel name. Integers and UUIDs are converted to text."""
    text = stringify_id(value)
    name = trim(text) if isinstance(text, str) else ""
    if not 0 < len(name) <= MAX_CHANNEL_LENGTH or SEPARATOR in name or not name.isprintable():
        message = translatable(
            "must have 1 to {limit} printable characters and no comma", limit=MAX_CHANNEL_LENGTH
        )
        raise InvalidValue(path, message)
    return name


def join_channels(names: Sequence[str] | None) -> str | None:
    """Return the column value for an event's channels."""
    return SEPARATOR.join(names) if names else None


def split_channels(stored: str | None) -> tuple[str, ...]:
    """Return the channels in a column value."""
    return tuple(stored.split(SEPARATOR)) if stored else ()
