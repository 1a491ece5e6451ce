"""Sanitize untrusted text for terminals, logs and errors, and detect secrets echoed in responses."""

import re
from collections.abc import Collection
from typing import Final

_MAX_NAME_LENGTH: Final = 64


def escape_unprintable(text: str, *, keep: str = "") -> str:
    """Escape all non-printable characters except those in `keep`.

    Control characters can manipulate a terminal, line breaks can forge log entries, and direction marks can
    reverse the displayed text.
    """
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() or each in keep else f"\\u{ord(each):04x}" for each in text)


def format_field_name(name: object) -> str:
    """Return a field name, truncated and escaped for use in an error path."""
    text = str(name)
    return escape_unprintable(text[:_MAX_NAME_LENGTH]) + ("…" if len(text) > _MAX_NAME_LENGTH else "")


# Replaces a response body or header that might reveal a secret header. It deliberately does not say which of
# the two reasons applies.
REDACTED_RESPONSE: Final = "[not kept: it repeats a secret header or was not read in full]"
# Shorter secrets offer no protection and would match unrelated text.
MIN_FRAGMENT_LENGTH: Final = 4

# JSON, URLs and HTML escape punctuation differently: `/` can be echoed as `\/`, `\u002f`, `%2F` or `&#x2F;`.
# Values are therefore also compared by their letters and digits only.
_ESCAPES_AND_PUNCTUATION: Final = re.compile(
    rb"%[0-9a-f]{2}|\\u00[0-9a-f]{2}|&#?[0-9a-z]{1,8};|[^0-9a-z]+", re.IGNORECASE
)
_PUNCTUATION: Final = re.compile(rb"[^0-9A-Za-z]+")


# Only this many trailing bytes of a secret are compared. Both the secret and the response are untrusted, and
# searching for a long, repetitive string is slow.
MAX_FRAGMENT_BYTES: Final = 16
# The limit for the data size times the number of fragments. Larger data is assumed to contain a secret.
MAX_SEARCH_BYTES: Final = 8_192

# A fragment of a secret in three forms: verbatim, without punctuation, and without punctuation or escapes.
SecretFragment = tuple[bytes, bytes, bytes]


def get_secret_fragments(secrets: Collection[str]) -> list[SecretFragment]:
    """Return the fragments to search for. For example, `Bearer abcd` can be echoed as just `abcd`."""
    ends = ((value, value.rpartition(" ")[2]) for value in secrets)
    parts = {end if len(end) >= MIN_FRAGMENT_LENGTH else value for value, end in ends}
    fragments = []
    for part in parts:
        if len(part) >= MIN_FRAGMENT_LENGTH:
            raw = part[-8 * MAX_FRAGMENT_BYTES :].encode()
            plain = [each.sub(b"", raw) for each in (_PUNCTUATION, _ESCAPES_AND_PUNCTUATION)]
            first, second = (
                each[-MAX_FRAGMENT_BYTES:] if len(each) >= MIN_FRAGMENT_LENGTH else raw[-MAX_FRAGMENT_BYTES:]
                for each in plain
            )
            fragments.append((raw[-MAX_FRAGMENT_BYTES:], first, second))
    return fragments


def is_searchable(size: int, parts: Collection[SecretFragment]) -> bool:
    """Return whether searching `size` bytes for these fragments is within the limit."""
    return size * len(parts) <= MAX_SEARCH_BYTES


def may_contain_secret(data: bytes, parts: Collection[SecretFragment]) -> bool:
    """Return whether `data` contains a fragment, verbatim or escaped, or is too large to search."""
    if not parts:
        return False
    if not is_searchable(len(data), parts):
        return True
    plain = _ESCAPES_AND_PUNCTUATION.sub(b"", data)
    return any(raw in data or first in plain or second in plain for raw, first, second in parts)
