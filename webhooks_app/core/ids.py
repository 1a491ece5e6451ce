"""Public ids: a prefix, an underscore and 26 characters of Crockford base32 for 128 bits (ULID text form).

Pure: values are given. `webhooks_app.ids` makes new ones from the clock and randomness.
"""

import hashlib
import re
import uuid
from datetime import UTC, datetime, timedelta
from typing import Final

from .matching import GIVEN_UP

CROCKFORD: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
# Events, endpoints, deliveries, attempts, API keys, audit entries, links to the portal, jobs, requests,
# subscriptions to topics.
PREFIXES: Final = frozenset({"evt", "whk", "dlv", "att", "key", "aud", "ptl", "job", "req", "sub"})
EVENT_ID: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")

# 128 bits in 26 characters leave two bits of the first one unused, so it is never above 7.
_BODY: Final = re.compile(rf"[0-7][{CROCKFORD}]{{25}}")
_PAIRS: Final = tuple(high + low for high in CROCKFORD for low in CROCKFORD)
_SHIFTS: Final = tuple(range(120, -1, -10))
_TO_INT32: Final = str.maketrans(CROCKFORD, "0123456789abcdefghijklmnopqrstuv")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_LOW_80: Final = (1 << 80) - 1
_MAX_PK: Final = (1 << 63) - 1


class IdError(ValueError):
    """An event id that is not 1 to 64 characters of A-Z a-z 0-9 _ -."""

    code = "invalid_event_id"


def format_id(prefix: str, value: int) -> str:
    """Return `prefix_` and 26 characters for a 128-bit `value`.

    Raises ValueError for a prefix that is not in PREFIXES and for a value outside 0 .. 2**128 - 1.
    """
    if prefix not in PREFIXES or not 0 <= value < 1 << 128:
        raise ValueError(
            f"cannot build an ID from prefix {prefix!r} and a value of {value.bit_length()} bits"
        )
    return prefix + "_" + "".join([_PAIRS[value >> shift & 1023] for shift in _SHIFTS])


def parse_id(prefix: str, text: str) -> int | None:
    """Return the value of an id made by `format_id`, None for anything else.

    One id has one spelling: lower case and Crockford's look-alikes (I, L, O) are not read.
    """
    given, _, body = text.partition("_")
    if given != prefix or not _BODY.fullmatch(body):
        return None
    return int(body.translate(_TO_INT32), 32)


def check_event_id(text: str) -> None:
    """Raise IdError unless `text` matches EVENT_ID (no `.`: Standard Webhooks, "Signature scheme")."""
    if not isinstance(text, str) or not EVENT_ID.fullmatch(text):
        raise IdError("an event ID must have 1 to 64 characters of A-Z, a-z, 0-9, '_' and '-'")


def tenant_event_id(
    tenant: str | None, given: str, *, partner: str | None = None, environment: str = "live"
) -> str:
    """Return the event id for an id `given` through the API: tenants and environments cannot collide.

    `evt_` and the first 128 bits of SHA-256 over both, joined as netstrings; no tenant (None) differs
    from an empty one. With the `partner` that gave the id, it is another than the tenant's own, or a partner
    could use up the ids of its tenants' later events. Raises IdError when `given` is not an event id.
    """
    check_event_id(given)
    owner = b"-" if tenant is None else _netstring(tenant)
    if partner is not None:
        owner += b"+" + _netstring(partner)
    if environment != "live":
        owner += b"/" + _netstring(environment)
    digest = hashlib.sha256(owner + _netstring(given)).digest()
    return format_id("evt", int.from_bytes(digest[:16], "big"))


def alternate_event_id(given: str, tenant: str | None, environment: str) -> str:
    """Return the public ID of an event whose `given` ID is in use by another tenant or environment.

    The result never equals a `tenant_event_id()`, so API callers cannot suppress the project's own events.
    """
    owner = b"-" if tenant is None else _netstring(tenant)
    digest = hashlib.sha256(b"alternate" + owner + _netstring(environment) + _netstring(given)).digest()
    return format_id("evt", int.from_bytes(digest[:16], "big"))


def topic_event_id(subscription: str, source: str, given: str) -> str:
    """Return the event id for a record of a topic: the same whenever a subscription reads it.

    `source` and `given` are what tells a CloudEvent from all others; of another record, topic and place.
    """
    digest = hashlib.sha256(b"".join(map(_netstring, (subscription, source, given)))).digest()
    return format_id("evt", int.from_bytes(digest[:16], "big"))


def system_event_id(*, at: datetime, seed: str) -> str:
    """Return the deterministic id of an event of ours.

    `evt_` and a ULID: the milliseconds of `at`, then the first 10 bytes of SHA-256(`seed`).
    Raises ValueError when `at` is naive or outside the 48 bits of a ULID's time.
    """
    tail = hashlib.sha256(seed.encode()).digest()[:10]
    return format_id("evt", _millis(at) << 80 | int.from_bytes(tail, "big"))


def delivery_id(pk: int, created_at: datetime) -> str:
    """Return the public id of a delivery: 48 bits of milliseconds, 80 bits of key.

    Raises ValueError for a naive `created_at` and for a `pk` that is no bigint key.
    """
    if not 0 <= pk <= _MAX_PK:
        raise ValueError("a delivery's primary key must be a non-negative bigint")
    return format_id("dlv", _millis(created_at) << 80 | pk)


def parse_delivery_id(text: str) -> int | None:
    """Return the key inside a delivery id, None when `text` is none or the key would not fit a bigint.

    Whoever looks the row up compares `delivery_id(row.pk, row.created_at)` with `text`: the time counts too.
    """
    value = parse_id("dlv", text)
    pk = _MAX_PK + 1 if value is None else value & _LOW_80
    return pk if pk <= _MAX_PK else None


def attempt_id(token: uuid.UUID, pk: int) -> int:
    """Return the id of the attempt that the lease `token` makes for the delivery `pk`, as a number.

    The token's 48 bits of time stay; its low 80 bits (random) plus `pk`, modulo 2**80, follow. So one
    token names every attempt of a batch, and a lease needs no randomness per row.
    """
    value = token.int
    return value & ~_LOW_80 | (value + pk) & _LOW_80


def message_id(endpoint: str, pk: int, event_type: str) -> str:
    """Return an id for a delivery's messages that says nothing of its event, as MCP wants it."""
    prefix = "msg_gap_" if event_type == GIVEN_UP else "msg_"
    return prefix + hashlib.sha256(f"{endpoint} {pk}".encode()).hexdigest()[:32]


def _netstring(text: str) -> bytes:
    raw = text.encode("utf-8", "surrogatepass")
    return b"%d:%s," % (len(raw), raw)


def _millis(at: datetime) -> int:
    if at.utcoffset() is None:
        raise ValueError("the timestamp of an ID must not be a naive datetime")
    millis = (at - _EPOCH) // _MILLISECOND
    if not 0 <= millis < 1 << 48:
        raise ValueError("the timestamp of an ID must be between 1970 and 10889")
    return millis


def id_text(value: object) -> object:
    """Return a whole number or a UUID as the text that stands for it, and anything else unchanged."""
    is_key = isinstance(value, int | uuid.UUID) and not isinstance(value, bool)
    return str(value) if is_key else value
