"""The form in which an attempt stores its signatures, without the values that would allow a replay."""

from ..core.http import headers as header_names
from .signing import Headers

# Only this many characters of a `sha256=` signature are stored. That signature covers no timestamp, so anyone
# who could read all of it could replay the request.
STORED_SIGNATURE_LENGTH = 23
# These headers are stored in full, because they belong to built-in schemes that sign a timestamp.
_STORED_HEADERS = frozenset(
    {
        *("content-digest", "signature", "signature-input", "svix-id", "svix-signature", "svix-timestamp"),
        *("django-webhook-request-timestamp", "django-webhook-signature-v1", "django-webhook-uuid"),
    }
)


def serialize_signatures(signatures: Headers) -> str:
    """Format a request's signatures for storage with its attempt.

    A signature that covers neither the ID nor the timestamp is truncated, because anyone who reads it could
    replay the event. The values of a custom scheme are omitted, because they can contain the secret itself.
    """
    return "\n".join(
        value if name == header_names.SIGNATURE else f"{name}: {_redact_signature(name, value)}"
        for name, value in signatures
    )


def _redact_signature(name: str, value: str) -> str:
    if value.startswith("sha256="):
        return f"{value[:STORED_SIGNATURE_LENGTH]}…"
    # Custom schemes often use the header name `Signature` too. The value identifies the built-in RFC 9421
    # schemes, whose signature labels start with "webhook".
    is_custom = name.lower() == "signature" and not value.startswith("webhook")
    return value if name.lower() in _STORED_HEADERS and not is_custom else "…"


def format_signature_headers(stored: str) -> list[str]:
    """Convert an attempt's stored signatures to header lines."""
    return [line if ": " in line else f"{header_names.SIGNATURE}: {line}" for line in stored.splitlines()]
