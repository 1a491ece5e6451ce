"""Summarize a policy's retry schedule."""

from itertools import accumulate
from math import inf
from typing import NamedTuple

from .policies import Policy


class RetryPlan(NamedTuple):
    """The retries of a delivery that always fails, without jitter.

    Attributes:
        seconds: The time from the first attempt to the last.
    """

    retries: int
    seconds: float


def plan_retries(policy: Policy, *, retention_seconds: float = inf) -> RetryPlan:
    """Return the retries that fit before the deadline, including the last one that is moved forward to it."""
    deadline = min(policy.window or inf, policy.time_to_live or inf, retention_seconds)
    for retries, offset in enumerate(accumulate(policy.waits), start=1):
        if offset >= deadline:
            return RetryPlan(retries, deadline)
    return RetryPlan(len(policy.waits), sum(policy.waits))
