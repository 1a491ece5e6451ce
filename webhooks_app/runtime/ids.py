"""Generate IDs from the clock and random bytes. The pure formatting functions are in `core.ids`."""

import os
import threading
import time
import uuid

from ..core.ids import format_id
from .process import PerProcess

# A ULID is a 48-bit timestamp in milliseconds followed by 80 random bits.
_RANDOM_BITS = 80


def _generate_ulid(millis: int) -> int:
    return millis << _RANDOM_BITS | int.from_bytes(os.urandom(_RANDOM_BITS // 8))


class _UlidSequence:
    """ULIDs that increase within this process, even within one millisecond or when the clock steps back."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = 0

    def next(self) -> int:
        with self._lock:
            millis = time.time_ns() // 1_000_000
            self._last = _generate_ulid(millis) if millis > self._last >> _RANDOM_BITS else self._last + 1
            return self._last


# A forked child must not continue its parent's sequence, because both would produce the same IDs.
_sequence = PerProcess(_UlidSequence)


def new_ulid_int() -> int:
    """Return a new 128-bit ULID that is greater than all earlier ones from this process."""
    return _sequence.get().next()


def new_id(prefix: str) -> str:
    """Return a new public ID. Raise ValueError if the prefix is not in `core.ids.PREFIXES`."""
    return format_id(prefix, new_ulid_int())


def new_lease_token() -> uuid.UUID:
    """Return a lease token with a 48-bit timestamp and 80 random bits.

    A lease is a worker's claim on deliveries. Its token is deliberately not sequential. An attempt's ID is
    the sum of the token and the delivery's primary key, so consecutive tokens could give two attempts the
    same ID.
    """
    return uuid.UUID(int=_generate_ulid(time.time_ns() // 1_000_000))
