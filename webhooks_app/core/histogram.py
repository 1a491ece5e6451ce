"""A logarithmic histogram of response times. Counts can be summed to get percentiles for any period.

There are two buckets per doubling, so a percentile is accurate to about a sixth of its value.
"""

from collections.abc import Mapping
from math import log2

BUCKETS_PER_DOUBLING = 2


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
