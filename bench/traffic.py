"""Pacing for benchmarks that emit at a steady rate."""

import time
from collections.abc import Iterator


def paced(count: int, per_second: float) -> Iterator[int]:
    """Yield `count` numbers at a steady rate. The last number is also followed by a full interval."""
    started = time.monotonic()
    for number in range(count):
        yield number
        time.sleep(max(0.0, started + (number + 1) / per_second - time.monotonic()))
