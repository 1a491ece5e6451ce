"""The adaptive concurrency limit. `tests/receivers/pacing` checks its effect on whole backlogs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.retries.pacing import Sample, adjust_concurrency


def sample(seconds, count=1, **values):
    """Return the sample of a success that was the last of `count` open requests."""
    defaults = {
        "responsiveness": "responded",
        "size": 1,
        "has_success": True,
        "seconds": seconds,
        "open_count": count,
        "finished_count": count,
        "overtaken_count": 0,
        "success_count": count,
        "claimed_limit": count,
        "consecutive_failures": 0,
        "has_failed_recently": False,
        "was_held_recently": False,
        "average_seconds": seconds,
        "idle_seconds": 0.1,
    }
    return Sample(**defaults | values)


def timeout(count, **values):
    return sample(15, count, responsiveness="hung", has_success=False, **values)


def rejection(failures, idle_seconds=1.5):
    return sample(0.002, 40, has_success=False, consecutive_failures=failures, idle_seconds=idle_seconds)


def after_failure(seconds, count, **values):
    return sample(seconds, count, has_failed_recently=True, idle_seconds=1.5, **values)


CASES = {
    "a quick response proves only one more": (4, sample(0.01), 5),
    "a full lease doubles the limit": (16, sample(1.3, 16, size=16), 32),
    "the cap applies": (100, sample(0.01), 100),
    "light traffic lowers an unproven limit": (100, sample(0.3), 17),
    "a long queue lowers the limit": (100, sample(10, 100), 50),
    "the first response to a burst does not": (50, sample(0.5, 50, finished_count=1, success_count=1), 50),
    "nor does one slow request among quick ones": (50, sample(10, 50, success_count=100), 50),
    "a single slow worker gets fewer than four": (4, sample(3, idle_seconds=3), 3),
    "a single worker of 4.5 seconds gets two": (4, sample(4.5, idle_seconds=4.5), 2),
    "a slow receiver can prove more than seven": (7, sample(6, 7, size=7, idle_seconds=6), 11),
    "a receiver that is always slow keeps seven": (7, sample(12, 7, idle_seconds=12), 7),
    "and returns to seven quickly": (3, sample(12, 3, idle_seconds=12), 6),
    "a queue that is as slow does not": (7, sample(12, 7), 6),
    "a receiver that has become slow keeps seven": (7, sample(6, 7), 7),
    "but a queue that is as slow does not grow": (4, sample(6, 4), 4),
    "hanging requests do not count": (
        40,
        sample(2, 31, finished_count=1, overtaken_count=30, success_count=1),
        33,
    ),
    "quick failures prove nothing": (17, sample(0.002, 17, has_success=False, success_count=0), 17),
    "slow failures show a queue": (100, sample(10, 100, has_success=False, success_count=0), 50),
    "a series of quick requests in a slow queue": (6, sample(0.6, 6, average_seconds=4), 6),
    "one error of a slow receiver": (40, rejection(1), 40),
    "three in a row": (40, rejection(3), 20),
    "they leave it seven requests": (9, rejection(3), 7),
    "a quick receiver keeps its limit": (40, rejection(3, idle_seconds=0.3), 40),
    "after a failure, it grows by one": (16, after_failure(1.5, 16, size=16), 17),
    "but only once per response time": (17, after_failure(1.5, 16), 17),
    "and not while it has a queue": (16, after_failure(3.5, 16), 16),
    "or after a rate limiter's pause": (16, after_failure(1.5, 16, was_held_recently=True), 16),
    "one server of a slow receiver has a queue": (14, sample(10, 14, success_count=30, idle_seconds=1.5), 7),
    "a slow receiver's timeout among successes": (40, timeout(30, success_count=99, idle_seconds=1.5), 20),
    "a timeout without other responses": (100, timeout(100, success_count=0), 50),
    "a timeout among successes": (100, timeout(30, success_count=9), 100),
    "the same if the receiver is always slow": (7, timeout(7, success_count=4, idle_seconds=9), 7),
    "a connection's timeout among successes": (100, sample(5, 30, responsiveness="unreachable"), 50),
    "a rate limiter": (100, sample(0.01, responsiveness="busy"), 50),
    "the last request slot stays": (1, sample(0.01, responsiveness="busy"), 1),
    "an interrupted sender": (40, sample(14, responsiveness="unknown"), 40),
}


@pytest.mark.parametrize(("limit", "observed", "expected"), CASES.values(), ids=CASES)
def test_adjustment(limit, observed, expected):
    assert adjust_concurrency(limit, observed, timeout=15, cap=100) == expected


STATED_CASES = {
    "slow successes keep the limit": (30, sample(7, 14), 30),
    "they lower a higher one only that far": (100, sample(7, 14), 30),
    "a proven limit can be higher": (40, sample(0.1, 40), 41),
    "one error keeps it": (30, sample(7, 14, has_success=False, consecutive_failures=1), 30),
    "but does not restore it": (15, sample(7, 14, has_success=False, consecutive_failures=1), 15),
    "errors in a row lower it": (30, sample(7, 14, has_success=False, consecutive_failures=3), 10),
    "so does a rate limiter": (30, sample(0.01, responsiveness="busy"), 15),
    "and a timeout": (30, timeout(30, success_count=0), 15),
    "it returns by one per response": (15, sample(7, 15), 16),
    "or per response time, despite a queue": (15, after_failure(7, 15, size=15), 16),
    "or a pause": (15, after_failure(1.5, 15, was_held_recently=True), 16),
    "but no further": (30, after_failure(1.5, 30, was_held_recently=True), 30),
}


@pytest.mark.parametrize(("limit", "observed", "expected"), STATED_CASES.values(), ids=STATED_CASES)
def test_adjustment_with_min_in_flight(limit, observed, expected):
    assert adjust_concurrency(limit, observed, timeout=15, cap=100, floor=30) == expected


@pytest.mark.parametrize(
    ("timeout", "idle_seconds", "queue_seconds"),
    [
        (15, 0.1, 5),
        (9, 2, 3),
        (60, 1, 5),
        (60, 8, 16),
        (60, 13, 20),
        (2, 1, 1.5),
        (3, 0.1, 1),
        (15, 6, 9),
        (16, 10, 12),
    ],
)
def test_length_of_the_queue(timeout, idle_seconds, queue_seconds):
    observed = sample(32, 320, idle_seconds=idle_seconds)
    assert adjust_concurrency(1_000, observed, timeout=timeout, cap=1_000) == 10 * queue_seconds


counts = st.integers(0, 2_000)
durations = st.floats(0, 300)
samples = st.builds(
    Sample,
    size=st.integers(1, 50),
    seconds=durations,
    open_count=counts,
    finished_count=counts,
    overtaken_count=counts,
    success_count=counts,
    average_seconds=durations,
    idle_seconds=durations,
)


@given(st.integers(1, 1_000), samples, st.integers(1, 300), st.integers(1, 1_000), st.integers(0, 1_000))
def test_limit_stays_within_the_cap_and_grows_gradually(limit, observed, seconds, cap, floor):
    new_limit = adjust_concurrency(limit, observed, timeout=seconds, cap=cap, floor=floor)
    assert 1 <= new_limit <= min(cap, max(limit + observed.size, min(2 * limit, 12)))
