"""The few characters of a shared secret that tell it from another one."""

from typing import Final

from .keys import Key, Secret, TextSecret

HINT_LENGTH: Final = 4
# A shorter secret would lose too much of its strength.
MIN_SECRET_BYTES: Final = 24


def extract_hint(key: Key) -> str:
    """Return the last characters of a shared secret, or "" for a short one and for any other key.

    Many secrets start with the same prefix and end with base64 padding, so a hint contains neither.
    """
    if not isinstance(key, Secret) or len(key.raw) < MIN_SECRET_BYTES:
        return ""
    text = key.text.rstrip("=")
    # Plain text can have enough bytes in very few characters.
    return text[-HINT_LENGTH:] if len(text) >= TextSecret.MIN_LENGTH else ""
