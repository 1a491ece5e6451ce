"""Receivers with a limited capacity, their traffic, and the figures that their logs give."""

from collections.abc import Sequence

from bench.emitters import Plan
from bench.receiver import Job
from bench.workload import Customer

# More workers than any backlog has events.
UNLIMITED = 1_000_000
# A receiver with more workers is measured against this number, which is the default `max_in_flight`.
MAX_COUNTED_WORKERS = 100
LIGHT_INTERVAL_SECONDS = 2
# The number of events in each customer's backlog.
BACKLOGS = {
    Customer("t1", "pool_1", 300, workers=1): 150,
    Customer("t2", "pool_2", 900, workers=2): 80,
    Customer("t3", "mixed", 1_000, workers=6, max_response_ms=3_000): 130,
    Customer("t4", "pool_40", 1_400, workers=40): 700,
    Customer("t5", "unlimited", 1_300, workers=UNLIMITED): 1_000,
}


def plan_light_traffic(count: int) -> Plan:
    """Return `count` events for each customer, at a rate that every receiver can take."""
    return [
        (number * LIGHT_INTERVAL_SECONDS, index) for number in range(count) for index in range(len(BACKLOGS))
    ]


def plan_backlogs(percent: int) -> Plan:
    """Return a share of each customer's backlog, to be emitted without a pause."""
    return [
        (0.0, index) for index, size in enumerate(BACKLOGS.values()) for _ in range(size * percent // 100)
    ]


def summarize_log(jobs: Sequence[Job], customer: Customer) -> dict[str, float]:
    """Return the share of a receiver's capacity that went into distinct events, and the duplicates."""
    if not jobs:
        return {"capacity_share": 0, "duplicates": 0}
    first_jobs: dict[float | None, Job] = {}
    for job in jobs:
        first_jobs.setdefault(job.emitted_at, job)
    useful_seconds = sum(job.finished_at - job.started_at for job in first_jobs.values())
    elapsed_seconds = max(job.finished_at for job in jobs) - jobs[0].arrived_at
    workers = min(customer.workers or UNLIMITED, MAX_COUNTED_WORKERS)
    return {
        "capacity_share": round(useful_seconds / (workers * elapsed_seconds), 2),
        "duplicates": len(jobs) - len(first_jobs),
    }
