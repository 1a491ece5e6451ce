"""Wait for a condition, with a timeout."""

import time
from collections.abc import Callable

POLL_SECONDS = 0.1
# With --once, an alarm limits the startup and each scenario to this time.
STEP_TIMEOUT_SECONDS = 70


class DemoTimeout(RuntimeError):
    """A condition was not met before the timeout."""


def wait_for(condition: Callable[[], bool], description: str, *, seconds: float) -> None:
    """Poll until `condition()` returns true. Raise DemoTimeout after `seconds`."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise DemoTimeout(f"timed out after {seconds:.0f} seconds waiting for {description}")
        time.sleep(POLL_SECONDS)
