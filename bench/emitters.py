"""Emits the realistic workload from several processes, as the processes of a web server do.

This module does not import `webhooks_app`, so that the django-webhook2 emitter can use it too.
"""

import multiprocessing
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any, Self

from django.db import connections

from bench import workload

PROCESSES = 16
# The time that the processes get to plan their events.
START_DELAY_SECONDS = 0.5
# Takes the index of a tenant and the event's data.
EmitOne = Callable[[int, dict[str, Any]], None]


class Emitters:
    """A context manager for forked processes that take turns to emit. They keep their connections."""

    def __init__(self, emit_one: EmitOne, processes: int = PROCESSES) -> None:
        self._emit_one = emit_one
        self._count = processes
        self._processes: list[BaseProcess] = []
        self._pipes: list[Connection] = []

    def __enter__(self) -> Self:
        workload.build_payloads()
        connections.close_all()
        for number in range(self._count):
            pipe, child_pipe = multiprocessing.Pipe()
            process = multiprocessing.get_context("fork").Process(
                target=self._serve, args=(child_pipe, slice(number, None, self._count)), daemon=True
            )
            process.start()
            child_pipe.close()
            self._processes.append(process)
            self._pipes.append(pipe)
        return self

    def __exit__(self, *exc_info: object) -> None:
        for process in self._processes:
            process.kill()
            process.join()

    def emit(self, count: int, per_second: int) -> float:
        """Emit events at a total rate, and return the CPU seconds of all processes."""
        start_at = time.monotonic() + START_DELAY_SECONDS
        for pipe in self._pipes:
            pipe.send((count, per_second, start_at))
        return float(sum(pipe.recv() for pipe in self._pipes))

    def _serve(self, pipe: Connection, share: slice) -> None:
        while True:
            count, per_second, start_at = pipe.recv()
            arrivals = workload.plan_arrivals(count, per_second)[share]
            started = time.process_time()
            for index, data in workload.iter_events(arrivals, start_at):
                self._emit_one(index, data)
            pipe.send(time.process_time() - started)
