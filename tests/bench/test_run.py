"""A short benchmark run with Celery, PostgreSQL and Redis. These tests do not check performance."""

import json
import os
import subprocess
import sys

import pytest

from bench.capacity import BACKLOGS
from tests.support.sources import ROOT

SECONDS = 150


def run_quickly(name, **variables):
    """Run a benchmark that has one result, and return its metrics."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("DJANGO_")}
    done = subprocess.run(
        [sys.executable, "-m", "bench", "--quick", "--only", name],
        cwd=ROOT,
        env=environment | variables,
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )
    assert done.returncode == 0, done.stderr
    (line,) = done.stdout.splitlines()
    return json.loads(line)


@pytest.mark.e2e
@pytest.mark.chaos
@pytest.mark.parametrize("worker", ["celery", "run"])
def test_a_quick_run_delivers_everything_once(worker):
    metrics = run_quickly("throughput_10", BENCH_WORKER=worker)
    assert metrics["posts"] == metrics["deliveries"] == 4000
    assert metrics["cpu_us_per_delivery"] > 0
    assert metrics["baseline_cpu_us"] > 0


@pytest.mark.e2e
@pytest.mark.chaos
def test_a_quick_run_measures_each_limited_receiver():
    metrics = run_quickly("systems_capacity", BENCH_SYSTEMS="run")
    for customer in BACKLOGS:
        assert 0 < metrics[f"{customer.group}_capacity_share"] <= 1
        assert metrics[f"{customer.group}_duplicates"] == metrics[f"{customer.group}_unfinished"] == 0


@pytest.mark.e2e
def test_a_quick_run_counts_the_work_per_delivery():
    metrics = run_quickly("delivery_counts")
    # A delivery is signed and sent on its own, but shares its statements with others.
    assert metrics["calls_per_delivery"] > 100
    assert 0 < metrics["statements_per_delivery"] < metrics["buffers_per_delivery"]
    assert metrics["wal_bytes_per_delivery"] > 0


def test_unknown_benchmark_name_is_rejected():
    done = subprocess.run(
        [sys.executable, "-m", "bench", "--only", "nonsense"], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 2
    assert "unknown benchmark nonsense" in done.stderr
