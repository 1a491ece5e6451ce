"""The figures of the benchmark of receivers with a limited capacity."""

import pytest

from bench.capacity import UNLIMITED, summarize_log
from bench.receiver import Pool
from bench.workload import Customer


@pytest.mark.parametrize(
    ("workers", "requests", "share", "duplicates"),
    [
        pytest.param(2, [(1, 0), (2, 0), (3, 0), (4, 0)], 1, 0, id="every worker is busy"),
        pytest.param(2, [(1, 0), (2, 1)], 0.5, 0, id="one worker is idle"),
        pytest.param(1, [(1, 0), (2, 3)], 0.5, 0, id="the sender pauses"),
        pytest.param(1, [(1, 0), (2, 0), (2, 1), (2, 2)], 0.5, 2, id="an event is repeated"),
        pytest.param(UNLIMITED, [(event, 0) for event in range(7)], 0.07, 0, id="any concurrency"),
        pytest.param(1, [], 0, 0, id="nothing arrives"),
    ],
)
def test_only_distinct_events_count_toward_the_share(workers, requests, share, duplicates):
    pool = Pool()
    for event, second in requests:
        pool.schedule(b'{"t":%d}' % event, 50.0 + second, 1.0, workers)
    figures = summarize_log(pool.jobs, Customer("t1", "pool", 1000, workers=workers))
    assert figures == {"capacity_share": share, "duplicates": duplicates}
