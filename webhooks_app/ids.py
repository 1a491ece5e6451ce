"""New ids: the clock and randomness that `core.ids` does without."""

import os
import threading
import time
import uuid

from .core.ids import format_id

# A ULID is a 48-bit timestamp in milliseconds followed by 80 random bits.
_RANDOM_BITS = 80


def _ulid(millis: int) -> int:
    return millis << _RANDOM_BITS | int.from_bytes(os.urandom(_RANDOM_BITS // 8))


class _Sequence:
    """ULIDs that increase within this process, even within one millisecond or when the clock steps back."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = 0

    def next(self) -> int:
        with self._lock:
            millis = time.time_ns() // 1_000_000
            self._last = _ulid(millis) if millis > self._last >> _RANDOM_BITS else self._last + 1
            return self._last


_sequence = _Sequence()


def _start_anew() -> None:
    """Reset the sequence in a forked child, which would otherwise repeat its parent's IDs."""
    global _sequence
    _sequence = _Sequence()


os.register_at_fork(after_in_child=_start_anew)


def new_ulid_int() -> int:
    """Return a new 128-bit ULID: unique, and above every earlier one of this process."""
    return _sequence.next()


def new_id(prefix: str) -> str:
    """Return a new public id. Raises ValueError for a prefix that is not in `core.ids.PREFIXES`."""
    return format_id(prefix, new_ulid_int())


def new_token() -> uuid.UUID:
    """Return a lease token: 48 bits of time, 80 fresh random bits.

    Not monotonic on purpose: `attempt_id` adds delivery keys to the random part, so two tokens that
    follow each other by one would give two attempts the same id.
    """
    return uuid.UUID(int=_ulid(time.time_ns() // 1_000_000))
