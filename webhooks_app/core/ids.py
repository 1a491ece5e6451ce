"""Public IDs: a prefix, an underscore and 128 bits as 26 Crockford base32 characters, as in a ULID.

These functions are deterministic. `runtime.ids` generates new IDs from the clock and random bytes.
"""

import hashlib
import re
import uuid
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Final

from .matching.subscriptions import ATTEMPT_EXHAUSTED

CROCKFORD: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
# Events, endpoints, deliveries, attempts, API keys, audit entries, portal links, jobs, requests, topic
# subscriptions and batches.
PREFIXES: Final = frozenset({"evt", "whk", "dlv", "att", "key", "aud", "ptl", "job", "req", "sub", "bat"})
EVENT_ID: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")

# 26 characters can hold 130 bits. Two bits of the first character are unused, so it is never above 7.
_ENCODED_VALUE: Final = re.compile(rf"[0-7][{CROCKFORD}]{{25}}")
# `format_id()` encodes 10 bits at a time, by looking up the two characters for those bits.
_CHARACTER_PAIRS: Final = tuple(high + low for high in CROCKFORD for low in CROCKFORD)
_PAIR_SHIFTS: Final = tuple(range(120, -1, -10))
# Converts Crockford's alphabet to the digits that `int(text, 32)` expects.
_TO_PYTHON_BASE32: Final = str.maketrans(CROCKFORD, "0123456789abcdefghijklmnopqrstuv")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LATEST_TIME: Final = datetime(9000, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_LOW_80_BITS: Final = (1 << 80) - 1
_MAX_PK: Final = (1 << 63) - 1


class IdError(ValueError):
    """An event ID does not consist of 1 to 64 characters of A-Z a-z 0-9 _ -."""

    code = "invalid_event_id"


def format_id(prefix: str, value: int) -> str:
    """Return `prefix_` and 26 characters for a 128-bit `value`.

    Raises ValueError for a prefix that is not in PREFIXES and for a value outside 0 .. 2**128 - 1.
    """
    if prefix not in PREFIXES or not 0 <= value < 1 << 128:
        raise ValueError(
            f"cannot build an ID from prefix {prefix!r} and a value of {value.bit_length()} bits"
        )
    return prefix + "_" + "".join([_CHARACTER_PAIRS[value >> shift & 1023] for shift in _PAIR_SHIFTS])


def parse_id(prefix: str, text: str) -> int | None:
    """Return the numeric value of an ID from `format_id()`, or None if `text` is not such an ID.

    Only the canonical form is accepted, without lowercase letters or Crockford's aliases I, L and O.
    """
    actual_prefix, _, body = text.partition("_")
    if actual_prefix != prefix or not _ENCODED_VALUE.fullmatch(body):
        return None
    return int(body.translate(_TO_PYTHON_BASE32), 32)


def read_id_time(value: int) -> datetime:
    """Return when a generated ID was created, given its value. The result is at most the year 9000."""
    return _EPOCH + min((value >> 80) * _MILLISECOND, _LATEST_TIME - _EPOCH)


def check_event_id(text: str) -> None:
    """Raise IdError unless `text` matches EVENT_ID. Standard Webhooks does not allow dots in an ID."""
    if not isinstance(text, str) or not EVENT_ID.fullmatch(text):
        raise IdError("an event ID must have 1 to 64 characters of A-Z, a-z, 0-9, '_' and '-'")


def tenant_event_id(
    tenant: str | None, external_id: str, *, partner: str | None = None, environment: str = "live"
) -> str:
    """Return the public ID for an event ID that an API caller supplied, scoped to its tenant and environment.

    The result is `evt_` and the first 128 bits of a SHA-256 over the inputs, joined as netstrings. A tenant
    of None differs from an empty string. Raises IdError if `external_id` is invalid.

    IDs from a `partner` have their own scope. Otherwise, a partner could use an ID first, and its tenant's
    later event with that ID would be discarded as a duplicate.
    """
    check_event_id(external_id)
    scope = b"-" if tenant is None else _encode_netstring(tenant)
    if partner is not None:
        scope += b"+" + _encode_netstring(partner)
    if environment != "live":
        scope += b"/" + _encode_netstring(environment)
    digest = hashlib.sha256(scope + _encode_netstring(external_id)).digest()
    return format_id("evt", int.from_bytes(digest[:16], "big"))


def alternate_event_id(external_id: str, tenant: str | None, environment: str) -> str:
    """Return the public ID of an event whose `external_id` is in use by another tenant or environment.

    The result never equals a `tenant_event_id()`. An API caller therefore cannot take the ID first, which
    would cause the project's own event to be discarded as a duplicate.
    """
    scope = b"-" if tenant is None else _encode_netstring(tenant)
    digest = hashlib.sha256(
        b"alternate" + scope + _encode_netstring(environment) + _encode_netstring(external_id)
    ).digest()
    return format_id("evt", int.from_bytes(digest[:16], "big"))


def topic_event_id(subscription: str, source: str, external_id: str) -> str:
    """Return the event ID for a topic record, which is the same each time the subscription reads it.

    For a CloudEvent, `source` and `external_id` are its source and ID. For any other record, they are the
    topic and the record's position.
    """
    digest = hashlib.sha256(b"".join(map(_encode_netstring, (subscription, source, external_id)))).digest()
    return format_id("evt", int.from_bytes(digest[:16], "big"))


def broadcast_job_id(external_id: str, environment: str) -> str:
    """Return the ID of the job for a broadcast with the caller's `event_id`."""
    return _derive_broadcast_id("job", environment, external_id)


def broadcast_event_id(job_id: str, tenant: str) -> str:
    """Return the ID of a tenant's event in a broadcast. It does not depend on any other tenant."""
    return _derive_broadcast_id("evt", job_id, tenant)


def _derive_broadcast_id(prefix: str, *parts: str) -> str:
    digest = hashlib.sha256(b"broadcast" + b"".join(map(_encode_netstring, parts))).digest()
    return format_id(prefix, int.from_bytes(digest[:16], "big"))


def system_event_id(*, at: datetime, seed: str) -> str:
    """Return the deterministic ID of an operational event.

    The ID is `evt_` and a ULID: the milliseconds of `at`, then the first 10 bytes of SHA-256(`seed`).
    Raises ValueError when `at` is naive or outside the 48 bits of a ULID's time.
    """
    seed_digest = hashlib.sha256(seed.encode()).digest()[:10]
    return format_id("evt", _to_milliseconds(at) << 80 | int.from_bytes(seed_digest, "big"))


def delivery_id(pk: int, created_at: datetime) -> str:
    """Return the public ID of a delivery: 48 bits of milliseconds and 80 bits for the primary key.

    Raises ValueError if `created_at` is naive or `pk` is not a non-negative bigint.
    """
    if not 0 <= pk <= _MAX_PK:
        raise ValueError("a delivery's primary key must be a non-negative bigint")
    return format_id("dlv", _to_milliseconds(created_at) << 80 | pk)


def parse_delivery_id(text: str) -> int | None:
    """Return the primary key in a delivery ID, or None if the ID is invalid or the key exceeds a bigint.

    This function ignores the timestamp in the ID. After loading the row, the caller must check that `text`
    equals `delivery_id(row.pk, row.created_at)`.
    """
    value = parse_id("dlv", text)
    pk = _MAX_PK + 1 if value is None else value & _LOW_80_BITS
    return pk if pk <= _MAX_PK else None


def attempt_id(token: uuid.UUID, pk: int) -> int:
    """Return the numeric attempt ID for the delivery `pk` under the lease `token`.

    The high 48 bits are the token's timestamp. The low 80 bits are the sum of the token's random bits and
    `pk`, modulo 2**80. Every attempt in a batch thus gets a distinct ID from one token, without a random
    value for each row.
    """
    value = token.int
    return value & ~_LOW_80_BITS | (value + pk) & _LOW_80_BITS


def message_id(endpoint: str, event_id: str, event_type: str) -> str:
    """Return an endpoint's message ID for an event, which does not reveal the event ID, as MCP requires."""
    prefix = "msg_gap_" if event_type == ATTEMPT_EXHAUSTED else "msg_"
    return prefix + hashlib.sha256(f"{endpoint} event {event_id}".encode()).hexdigest()[:32]


def _encode_netstring(text: str) -> bytes:
    raw = text.encode("utf-8", "surrogatepass")
    return b"%d:%s," % (len(raw), raw)


def _to_milliseconds(at: datetime) -> int:
    if at.utcoffset() is None:
        raise ValueError("the timestamp of an ID must not be a naive datetime")
    milliseconds = (at - _EPOCH) // _MILLISECOND
    if not 0 <= milliseconds < 1 << 48:
        raise ValueError("the timestamp of an ID must be between 1970 and 10889")
    return milliseconds


def to_plain_text(text: str) -> str:
    """Return the characters of a string. `str()` and f-strings give the name of a `(str, Enum)` member."""
    # A lazy object can pass `isinstance()` without being a string.
    return str.__str__(text) if issubclass(type(text), str) else str(text)


def stringify_id(value: object) -> object:
    """Convert a string of any class, an integer or a UUID to a plain string. Return other values unchanged.

    An ambiguous enum member is among the others, so callers reject it.
    """
    if isinstance(value, str):
        return to_plain_text(value)
    is_convertible = isinstance(value, int | uuid.UUID) and not isinstance(value, bool)
    return str(value) if is_convertible and not is_ambiguous_enum(value) else value


def is_ambiguous_enum(value: object) -> bool:
    """Return whether `str()` of an enum member is not its value, so that either could be a stored ID."""
    return isinstance(value, Enum) and str(value) != str(value.value)


def describe_ambiguous_id(value: object, *, is_primary_key: bool = False) -> str | None:
    """Return why an enum member cannot be an ID, or None for other values.

    A member that is a string stands for its characters, except as the primary key of a model instance.
    """
    if not isinstance(value, Enum) or not is_ambiguous_enum(value):
        return None
    if isinstance(value, str) and not is_primary_key:
        return None
    return (
        f"is an enum member that could mean {str(value)!a} or {str(value.value)!a}; "
        "pass str(member) for the first, or member.value for the second"
    )
