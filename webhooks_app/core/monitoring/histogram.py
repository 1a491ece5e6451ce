"""A logarithmic histogram of response times. Counts can be summed to get percentiles for any period.

There are two buckets per doubling, so a percentile is accurate to about a sixth of its value.
"""

from collections.abc import Mapping
from math import log, log2

BUCKETS_PER_DOUBLING = 2
_ROUND_NUMBERS = (10, 12, 15, 20, 25, 30, 40, 50, 60, 70, 80, 100)


def get_bucket(milliseconds: int) -> int:
    """Return the bucket index for a duration."""
    return round(BUCKETS_PER_DOUBLING * log2(max(1, milliseconds)))


def get_upper_bound_ms(bucket: int) -> int:
    """Return the upper bound of a bucket in whole milliseconds."""
    return int(2 ** ((bucket + 0.5) / BUCKETS_PER_DOUBLING))


def percentile(counts: Mapping[int, int], fraction: float) -> int | None:
    """Return the percentile in milliseconds for a fraction from 0 to 1, or None if there are no samples."""
    target_count, cumulative_count = fraction * sum(counts.values()), 0
    for bucket in sorted(counts):
        cumulative_count += counts[bucket]
        if cumulative_count and cumulative_count >= target_count:
            return round(2 ** (bucket / BUCKETS_PER_DOUBLING))
    return None


def round_estimate(milliseconds: int) -> int:
    """Round a percentile to a number that does not suggest more accuracy than the histogram has."""
    if milliseconds < _ROUND_NUMBERS[0]:
        return milliseconds
    scale: int = 10 ** (len(str(milliseconds)) - 2)
    return scale * min(_ROUND_NUMBERS, key=lambda number: abs(log(number * scale / milliseconds)))
