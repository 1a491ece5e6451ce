"""Wait for something that another thread or process does."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from scripts.servers.processes import wait_until
from tests.support.timeouts import TIMEOUT_SECONDS


def wait_for(
    condition: Callable[[], object], seconds: float = TIMEOUT_SECONDS, *, every: float = 0.01
) -> None:
    """Return when a condition is true. Fail the test if that takes more than `seconds`."""
    __tracebackhide__ = True
    if not wait_until(lambda: bool(condition()), seconds=seconds, every=every):
        raise AssertionError(f"The condition was still false after {seconds} seconds.")


@contextmanager
def finishing_requests() -> Iterator[None]:
    """On exit, wait for the live server to finish the requests of clients that have disconnected.

    Otherwise, a request can deadlock with the statement that empties the tables after the test.
    """
    before = set(threading.enumerate())
    yield
    wait_for(
        lambda: not any("process_request" in thread.name for thread in set(threading.enumerate()) - before)
    )
