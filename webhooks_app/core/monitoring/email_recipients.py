"""Rules for the recipients of emails: valid addresses, rejections and how long to retry."""

import re
from datetime import timedelta
from email.errors import ObsoleteHeaderDefect
from email.policy import default as default_policy
from typing import Final

from ..text.untrusted import sanitize_name

# An email that cannot be sent is retried for this long.
RETRY_PERIOD: Final = timedelta(days=1)

_DOMAIN: Final = re.compile(r"[\w-]+(?:\.[\w-]+)*", re.ASCII)
# The enhanced status codes for an unknown mailbox, an unknown domain and a malformed address (RFC 3463).
_BAD_ADDRESS: Final = re.compile(rb"5\.1\.[1-3] ")
# A server can reject a recipient because of the sender's address, credentials or permission to relay.
_SENDER_PROBLEM: Final = re.compile(rb"^5\.7\.|\b(?:relay|sender|authenticat)", re.IGNORECASE)
# Authentication is required, and too many recipients (RFC 5321 §4.5.3.1.10).
_TEMPORARY_5XX_CODES: Final = frozenset({530, 552})


def is_valid_recipient(value: object) -> bool:
    """Return whether `value` is one address, with an optional name, that Django can send to."""
    if not isinstance(value, str) or _has_line_break(value):
        return False
    if value.strip().startswith(",") or value.strip().endswith((",", ";")):  # A list or a group of one.
        return False
    try:
        header = default_policy.header_factory("To", value)
        [address] = header.addresses
        domain = address.domain.encode("idna").decode()
    except Exception:  # The parser raises many kinds of error for malformed input.
        return False
    # An unquoted period in a name is obsolete but common.
    has_defects = any(not isinstance(defect, ObsoleteHeaderDefect) for defect in header.defects)
    if has_defects or _has_line_break(str(header)):  # Decoding `=?…?=` in a name can produce one.
        return False
    return address.username.isascii() and _DOMAIN.fullmatch(domain) is not None


def _has_line_break(text: str) -> bool:
    """Python's email package rejects every character at which `splitlines()` splits, such as U+2028."""
    return "".join(text.splitlines()) != text


def normalize_recipient(value: str) -> str:
    """Return a valid recipient without obsolete syntax, which Django refuses to send to."""
    header = default_policy.header_factory("To", value)
    return str(header.addresses[0]) if header.defects else value


def is_permanent_rejection(code: int, text: bytes) -> bool:
    """Return whether an SMTP server's response to a recipient means that a retry cannot succeed."""
    if code < 500 or code in _TEMPORARY_5XX_CODES:
        return False
    return bool(_BAD_ADDRESS.match(text)) or not _SENDER_PROBLEM.search(text)


def mask_address(value: object) -> str:
    """Return the first character and the domain of an address, which is enough to find it in a short list."""
    if not isinstance(value, str):
        return f"a value of the type {type(value).__name__}"
    name, separator, domain = value.rpartition("@")
    if not separator:
        return sanitize_name(f"{value[:1]}…")
    return sanitize_name(f"{name.rpartition('<')[2][:1]}…@{domain.rstrip('>')}")
