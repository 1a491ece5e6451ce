"""The bytes of an event, made once: `{id, type, api_version, occurred_at, …, sequence, data}`."""

from datetime import UTC, datetime
from typing import Final

from .strict_json import MAX_DEPTH, Default, PayloadError, encode

__all__ = [
    "MAX_DEPTH",
    "SEQUENCE_DIGITS",
    "PayloadError",
    "build_parts",
    "encode",
    "max_input_bytes",
    "replayed",
    "timestamp",
    "with_id",
]

# Every body is measured as if its sequence had the digits of the largest bigint and a sign.
SEQUENCE_DIGITS: Final = 20
_HOLE: Final = b'"sequence":null'


def timestamp(moment: datetime) -> str:
    """Return `moment` as RFC 3339 in UTC with milliseconds (cut, not rounded) and `Z`.

    Raises ValueError when it is naive or its UTC form lies outside the years 1 to 9999.
    """
    if moment.utcoffset() is None:
        raise ValueError("must have a time zone, but is a naive datetime")
    try:
        utc = moment.astimezone(UTC)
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
    default: Default | None = None,
) -> tuple[bytes, bytes]:
    """Return the envelope's bytes before and after its sequence number, so that SQL may put it in.

    `default` turns values `encode` does not know into text, numbers, booleans or None. `max_bytes` limits
    the whole body, its sequence taken as SEQUENCE_DIGITS long. Raises PayloadError with a path such as
    `/data/lines/3/price`; its code is `payload_too_large` for a body above the limit.
    """
    envelope = {
        "id": id,
        "type": type,
        "api_version": api_version,
        "occurred_at": _occurred_at(occurred_at),
        "tenant_id": tenant_id,
        "identity_id": identity_id,
        "sequence": None,
        "data": data,
    }
    body = encode(envelope, default=default, outer=1)
    # The first match is ours: text inside the values before it has its quotes escaped.
    head, _, after = body.partition(_HOLE)
    before = head + b'"sequence":'
    size = len(before) + SEQUENCE_DIGITS + len(after)
    if size > max_bytes:
        message = f"the event has {size} bytes, more than the limit of {max_bytes}"
        raise PayloadError("/data", message, code="payload_too_large")
    return before, after


def max_input_bytes(max_body_bytes: int) -> int:
    """Return the size limit for incoming JSON that describes one event of at most `max_body_bytes`.

    A Unicode escape takes up to six bytes for each stored byte. Another 64 KiB cover the event's attributes.
    """
    return 6 * max_body_bytes + 64 * 1024


def with_id(body: bytes, old_id: str, new_id: str) -> bytes:
    """Return the envelope with its ID replaced and all other bytes unchanged."""
    return body.replace(b'{"id":"%b"' % old_id.encode(), b'{"id":"%b"' % new_id.encode(), 1)


def replayed(body: bytes, *, original_id: str, id: str, replay: bytes) -> bytes | None:
    """Return an envelope with another id and a last member `replay`; all other bytes stay as they are.

    `replay` is JSON. None for a body that is no envelope of the original event.
    """
    start = b'{"id":"%b"' % original_id.encode()
    if not body.startswith(start) or not body.endswith(b"}"):
        return None
    return b'{"id":"%b"%b,"replay":%b}' % (id.encode(), body[len(start) : -1], replay)


def _occurred_at(moment: datetime) -> str:
    try:
        return timestamp(moment)
    except ValueError as error:
        raise PayloadError("/occurred_at", str(error)) from None
