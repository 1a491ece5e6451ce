"""Measure the CPU time of a thread's own work."""

import gc
from collections.abc import Callable
from math import inf
from threading import get_ident
from time import thread_time
from typing import Self


class CpuTimer:
    """A clock of the current thread's CPU time that stops during garbage collections in a `with` block.

    A collection runs in whichever thread happens to allocate, and its cost depends on the size of the whole
    process. It therefore says nothing about the work that it interrupts.

    Args:
        read_cpu_time: Returns this thread's CPU time. Any thread that can call it can call `read()`.
    """

    def __init__(self, read_cpu_time: Callable[[], float] = thread_time) -> None:
        self._read_cpu_time = read_cpu_time
        self._thread_id = get_ident()
        # The total of the past collections, and when the current one began. A tuple is replaced atomically.
        self._state = (0.0, inf)

    def __enter__(self) -> Self:
        gc.callbacks.append(self._on_collection)
        return self

    def __exit__(self, *exc_info: object) -> None:
        gc.callbacks.remove(self._on_collection)

    def read(self) -> float:
        """Return the clock in seconds. Only the difference between two readings is meaningful."""
        while True:
            state = self._state
            cpu_time = self._read_cpu_time()
            if state is self._state:  # Otherwise, a collection began or ended in between.
                collection_seconds, stopped_at = state
                return min(cpu_time, stopped_at) - collection_seconds

    def _on_collection(self, phase: str, info: object) -> None:
        if get_ident() != self._thread_id:
            return
        collection_seconds, stopped_at = self._state
        cpu_time = thread_time()
        if phase == "start":
            self._state = (collection_seconds, cpu_time)
        else:
            self._state = (collection_seconds + max(0.0, cpu_time - stopped_at), inf)
