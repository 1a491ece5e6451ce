"""Times an operation and its requests, and reports a failure or a timeout as a figure."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connection


class _TimeIsUp(BaseException):
    """Ends an operation. It is not an `Exception`, which the app could handle."""


class Stopwatch:
    """The measurement of one operation, which is interrupted after `max_seconds`."""

    def __init__(self, name: str, max_seconds: int) -> None:
        self._name = name
        self._max_seconds = max_seconds
        self._started_at = time.monotonic()
        self._ended_at: float | None = None
        self._requests: list[float] = []
        self._has_timed_out = False

    def measure(self, operation: Callable[[], Callable[[], None]]) -> dict[str, float]:
        """Run an operation, and return its metrics. It returns a function that verifies its result."""
        has_failed = False
        try:
            with self._limit_time():
                verify = operation()
            verify()
        except _TimeIsUp:
            print(f"{self._name} was stopped after {self._max_seconds} s.", file=sys.stderr)
        except Exception as error:  # Continue with the other operations.
            has_failed = not self._has_timed_out
            print(f"{self._name} failed: {error!r:.500}", file=sys.stderr)
        return {
            "total_s": round((self._ended_at or time.monotonic()) - self._started_at, 2),
            "longest_request_s": round(max(self._requests, default=0.0), 3),
            "requests": len(self._requests),
            "failed": int(has_failed),
            "timed_out": int(self._has_timed_out),
        }

    @contextmanager
    def request(self) -> Iterator[None]:
        """Time something that a person waits for: a page, an API request, or a call that counts or starts."""
        started_at = time.monotonic()
        try:
            yield
        finally:
            self._requests.append(time.monotonic() - started_at)

    def record_request(self, seconds: float) -> None:
        """Add a step that the caller has timed."""
        self._requests.append(seconds)

    @contextmanager
    def _limit_time(self) -> Iterator[None]:
        with connection.cursor() as cursor:  # The app's own timeouts take precedence.
            cursor.execute(f"SET statement_timeout = '{self._max_seconds}s'")
        try:
            with connection.execute_wrapper(self._check_time):
                yield
        finally:
            self._ended_at = time.monotonic()
            self._has_timed_out |= self._ended_at - self._started_at > self._max_seconds
            connection.close()

    def _check_time(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        if not self._has_timed_out and time.monotonic() - self._started_at > self._max_seconds:
            self._has_timed_out = True
            raise _TimeIsUp
        return execute(*arguments)
