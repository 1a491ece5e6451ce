"""Sanitize untrusted text for terminals, logs and errors, and detect secrets echoed in responses.

To detect a secret, a response is searched for a fragment, which is the last few bytes of the secret.
"""

import re
from collections.abc import Callable, Collection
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


def sanitize_name(name: object, escape: Callable[[str], str] = escape_unprintable) -> str:
    """Truncate and escape an untrusted name, such as a field name, for use in an error path or a message."""
    text = str(name)
    return escape(text[:_MAX_NAME_LENGTH]) + ("…" if len(text) > _MAX_NAME_LENGTH else "")


# Replaces a response body or header that might reveal the value of a secret header. The text deliberately
# does not say whether the secret was found or the response was not read in full.
REDACTED_RESPONSE: Final = "[not kept: it repeats a secret header or was not read in full]"
# Shorter secrets are not searched for. They offer no protection and would match unrelated text.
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
# The limit for the size of the data multiplied by the number of fragments. Data that exceeds the limit is not
# searched, and is assumed to contain a secret.
MAX_SEARCH_BYTES: Final = 8_192

# A fragment of a secret in three forms: verbatim, without punctuation, and without punctuation or escapes.
SecretFragment = tuple[bytes, bytes, bytes]


def get_secret_fragments(secrets: Collection[str]) -> list[SecretFragment]:
    """Return the fragments to search for.

    Only the last word of a secret is used, unless that word is too short, because a receiver can echo `Bearer
    abcd` as just `abcd`.
    """
    last_words = ((value, value.rpartition(" ")[2]) for value in secrets)
    search_texts = {
        last_word if len(last_word) >= MIN_FRAGMENT_LENGTH else value for value, last_word in last_words
    }
    fragments = []
    for text in search_texts:
        if len(text) >= MIN_FRAGMENT_LENGTH:
            # More characters than a fragment needs are taken here, because removing punctuation shortens the
            # text.
            raw = text[-8 * MAX_FRAGMENT_BYTES :].encode()
            stripped_forms = [each.sub(b"", raw) for each in (_PUNCTUATION, _ESCAPES_AND_PUNCTUATION)]
            without_punctuation, without_escapes = (
                each[-MAX_FRAGMENT_BYTES:] if len(each) >= MIN_FRAGMENT_LENGTH else raw[-MAX_FRAGMENT_BYTES:]
                for each in stripped_forms
            )
            fragments.append((raw[-MAX_FRAGMENT_BYTES:], without_punctuation, without_escapes))
    return fragments


def is_searchable(size: int, fragments: Collection[SecretFragment]) -> bool:
    """Return whether searching `size` bytes for these fragments is within the limit."""
    return size * len(fragments) <= MAX_SEARCH_BYTES


def may_contain_secret(data: bytes, fragments: Collection[SecretFragment]) -> bool:
    """Return whether `data` contains a fragment, verbatim or escaped, or is too large to search."""
    if not fragments:
        return False
    if not is_searchable(len(data), fragments):
        return True
    stripped_data = _ESCAPES_AND_PUNCTUATION.sub(b"", data)
    return any(
        raw in data or without_punctuation in stripped_data or without_escapes in stripped_data
        for raw, without_punctuation, without_escapes in fragments
    )
