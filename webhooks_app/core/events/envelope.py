"""Serialize the envelope, which is the JSON object that wraps an event's data with its metadata.

The fields always have the same order: `{id, type, api_version, occurred_at, …, sequence, data}`. The fields
`sequence_id`, `backfill` and `context` are not in the stored body, but added when the event is read.
"""

from datetime import UTC, datetime
from typing import Final

from ..json.strict_json import MAX_DEPTH, Default, PayloadError, encode

__all__ = [
    "MAX_DEPTH",
    "SEQUENCE_DIGITS",
    "PayloadError",
    "add_backfill_mark",
    "build_parts",
    "build_replay_envelope",
    "encode",
    "format_timestamp",
    "max_input_bytes",
    "replace_id",
]

# The size check reserves this many bytes for the sequence number, which fits any bigint with its sign.
SEQUENCE_DIGITS: Final = 20
_SEQUENCE_PLACEHOLDER: Final = b'"sequence":null'


def format_timestamp(value: datetime) -> str:
    """Format a datetime as RFC 3339 in UTC, truncated to milliseconds and ending in `Z`.

    Raises ValueError if the datetime is naive or falls outside the years 1 to 9999 in UTC.
    """
    if value.utcoffset() is None:
        raise ValueError("must have a time zone, but is a naive datetime")
    try:
        utc = value.astimezone(UTC)
    except OverflowError:
        raise ValueError("must be within the years 1 to 9999") from None
    return utc.isoformat(timespec="milliseconds").removesuffix("+00:00") + "Z"


def build_parts(
    *,
    id: str,
    type: str,
    api_version: str,
    occurred_at: datetime,
    tenant_id: str | None,
    identity_id: str | None,
    data: object,
    max_bytes: int,
    added_bytes: int = 0,
    default: Default | None = None,
) -> tuple[bytes, bytes]:
    """Return the envelope's bytes before and after the sequence number, so that SQL can insert the number.

    Args:
        max_bytes: The size limit for the whole body, counting `SEQUENCE_DIGITS` for the sequence number.
        added_bytes: The size of the fields that are added later, and that count toward the limit.
        default: Converts a value of an unsupported type to a string, number, boolean or None.

    Raises:
        PayloadError: A value is invalid. The error has a path such as `/data/lines/3/price`. Its code is
            `payload_too_large` if the body exceeds the limit.
    """
    envelope = {
        "id": id,
        "type": type,
        "api_version": api_version,
        "occurred_at": _format_occurred_at(occurred_at),
        "tenant_id": tenant_id,
        "identity_id": identity_id,
        "sequence": None,
        "data": data,
    }
    before, after = split_parts(encode(envelope, default=default, envelope_depth=1))
    size = len(before) + SEQUENCE_DIGITS + len(after) + added_bytes
    if size > max_bytes:
        message = f"the event has {size} bytes, more than the limit of {max_bytes}"
        raise PayloadError("/data", message, code="payload_too_large")
    return before, after


def split_parts(body: bytes) -> tuple[bytes, bytes]:
    """Return the bytes before and after the sequence number, for an envelope whose number is null."""
    # The first match is the envelope's own field, because quotes in the preceding values are escaped.
    head, _, after = body.partition(_SEQUENCE_PLACEHOLDER)
    return head + b'"sequence":', after


def max_input_bytes(max_body_bytes: int) -> int:
    """Return the size limit for incoming JSON that describes one event of at most `max_body_bytes`.

    A Unicode escape takes up to six bytes for each stored byte. Another 64 KiB cover the event's attributes.
    """
    return 6 * max_body_bytes + 64 * 1024


def replace_id(body: bytes, old_id: str, new_id: str) -> bytes:
    """Return the envelope with its ID replaced and all other bytes unchanged."""
    return body.replace(b'{"id":"%b"' % old_id.encode(), b'{"id":"%b"' % new_id.encode(), 1)


def add_backfill_mark(body: bytes) -> bytes:
    """Return the envelope with the field `backfill` before `data`. All other bytes are unchanged."""
    return body.replace(b',"data":', b',"backfill":true,"data":', 1)


def build_replay_envelope(body: bytes, *, original_id: str, id: str, replay: bytes) -> bytes | None:
    """Return the envelope with a new ID and a final `replay` field. All other bytes are unchanged.

    `replay` is encoded JSON. Return None if `body` is not the original event's envelope.
    """
    id_prefix = b'{"id":"%b"' % original_id.encode()
    if not body.startswith(id_prefix) or not body.endswith(b"}"):
        return None
    return b'{"id":"%b"%b,"replay":%b}' % (id.encode(), body[len(id_prefix) : -1], replay)


def _format_occurred_at(value: datetime) -> str:
    try:
        return format_timestamp(value)
    except ValueError as error:
        raise PayloadError("/occurred_at", str(error)) from None
