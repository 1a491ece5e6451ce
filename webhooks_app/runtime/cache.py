"""Thread-safe caches in a process's memory. They are empty in a forked child."""

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from functools import partial
from weakref import WeakSet

from .process import PerProcess


class _Table[K: Hashable, V]:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        # Each value with the `monotonic()` time at which it expires, in the order in which they were stored.
        self.entries: OrderedDict[K, tuple[V, float]] = OrderedDict()

    def get(self, key: K) -> V | None:
        value, expires_at = self.entries.get(key, (None, -math.inf))
        return value if time.monotonic() < expires_at else None

    def set(self, key: K, value: V, seconds: float, max_entries: int) -> None:
        self.entries.pop(key, None)
        if seconds > 0:
            self.evict(keep=max_entries - 1)
            self.entries[key] = (value, time.monotonic() + seconds)

    def evict(self, *, keep: float = math.inf) -> None:
        """Remove the oldest entries for as long as they have expired or more than `keep` are left."""
        now = time.monotonic()
        while self.entries and (len(self.entries) > keep or next(iter(self.entries.values()))[1] <= now):
            self.entries.popitem(last=False)


class ExpiringCache[K: Hashable, V]:
    """Values that expire. A full cache evicts the entry that was stored first. None is not a valid value."""

    def __init__(self, *, max_entries: int) -> None:
        self._max_entries = max_entries
        self._table: PerProcess[_Table[K, V]] = PerProcess(_Table)

    def get(self, key: K) -> V | None:
        """Return a value, or None if it is missing or has expired."""
        table = self._table.get()
        with table.lock:
            return table.get(key)

    def set(self, key: K, value: V, seconds: float) -> None:
        """Store a value for `seconds`, which can be `math.inf`."""
        table = self._table.get()
        with table.lock:
            table.set(key, value, seconds, self._max_entries)

    def add(self, key: K, value: V, seconds: float) -> bool:
        """Store a value unless the key has one or the cache is full. Return whether the value was stored."""
        table = self._table.get()
        with table.lock:
            table.evict()
            is_full = key not in table.entries and len(table.entries) >= self._max_entries
            if is_full or table.get(key) is not None:
                return False
            table.set(key, value, seconds, self._max_entries)
            return True

    def delete(self, key: K) -> None:
        """Remove a key's value, if it has one."""
        table = self._table.get()
        with table.lock:
            table.entries.pop(key, None)

    def evict_expired(self) -> None:
        """Release the expired values that were stored before all valid ones. Each write also does this."""
        table = self._table.get()
        with table.lock:
            table.evict()

    def clear(self) -> None:
        """Remove all values."""
        self._table.present = None


class TooManyLookups(Exception):
    """The maximum number of lookups is running."""


class Lookup[V](Future[V]):
    """A lookup that callers share. A failure is a value like any other, so that it can be cached too."""

    def __init__(self, on_finish: Callable[[Lookup[V], float], None]) -> None:
        super().__init__()
        self.started_at = time.monotonic()
        self._on_finish = on_finish

    def finish(self, value: V, *, cache_seconds: float = 0.0) -> None:
        """Pass the value to the waiting callers, and to those that ask within `cache_seconds`."""
        self._on_finish(self, cache_seconds)
        self.set_result(value)

    def wait(self, seconds: float) -> V | None:
        """Return the value, or None if the lookup does not finish within `seconds`."""
        try:
            return self.result(max(0.0, seconds))
        except TimeoutError:
            return None


class _LookupTable[K: Hashable, V](_Table[K, Lookup[V]]):
    def __init__(self) -> None:
        super().__init__()
        # An abandoned lookup counts as running for as long as its thread or callback refers to it.
        self.running: WeakSet[Lookup[V]] = WeakSet()


class SharedLookups[K: Hashable, V]:
    """An expiring cache in which the concurrent callers for a key share one lookup.

    The first caller performs the lookup in any way, such as in a thread or in an event loop:

        lookup, is_new = lookups.join(key)
        if is_new:
            lookup.finish(fetch(key), cache_seconds=60)  # Also call this if the lookup fails.
        value = lookup.wait(5)

    Args:
        abandon_seconds: After this time, an unfinished lookup is assumed to be stuck, and the next caller
            starts another one.
        max_running: The maximum number of unfinished lookups, including abandoned ones.
    """

    def __init__(self, *, max_entries: int, abandon_seconds: float, max_running: float = math.inf) -> None:
        self._max_entries = max_entries
        self._abandon_seconds = abandon_seconds
        self._max_running = max_running
        self._table: PerProcess[_LookupTable[K, V]] = PerProcess(_LookupTable)

    def find(self, key: K) -> Lookup[V] | None:
        """Return the running or cached lookup for a key, if there is one."""
        table = self._table.get()
        with table.lock:
            return table.get(key)

    def join(self, key: K, *, only_if_idle: bool = False) -> tuple[Lookup[V], bool]:
        """Return the lookup for a key, and whether it is new. The caller must finish a new lookup.

        Raises:
            TooManyLookups: A new lookup would exceed `max_running`, or `only_if_idle` is true and a lookup
                for any key is running.
        """
        table = self._table.get()
        with table.lock:
            if only_if_idle and table.running:
                raise TooManyLookups
            if (lookup := table.get(key)) is not None:
                return lookup, False
            if len(table.running) >= self._max_running:
                raise TooManyLookups
            lookup = Lookup(partial(self._store, table, key))
            table.running.add(lookup)
            table.set(key, lookup, self._abandon_seconds, self._max_entries)
            return lookup, True

    def delete(self, key: K) -> None:
        """Make the next caller for a key start a new lookup."""
        table = self._table.get()
        with table.lock:
            table.entries.pop(key, None)

    def clear(self) -> None:
        """Discard all lookups."""
        self._table.present = None

    def _store(self, table: _LookupTable[K, V], key: K, lookup: Lookup[V], seconds: float) -> None:
        with table.lock:
            table.running.discard(lookup)
            # A late result must not replace a newer lookup, or restore one that was deleted.
            if key in table.entries and table.entries[key][0] is lookup:
                table.set(key, lookup, seconds, self._max_entries)
