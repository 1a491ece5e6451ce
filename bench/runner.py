"""Runs benchmarks in this process.

`python -m bench.runner [--quick] [--duration SECONDS] [--events N]` is one side of a comparison. It prints a
line when its servers are ready. Then it reads benchmark names from stdin, and prints a JSON list of results
for each name. The list is empty if the benchmark failed. When a benchmark pauses, the runner prints `paused`
and waits for a line on stdin.
"""

import argparse
import json
import os
import sys
import time
import traceback
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from bench.benchmarks import SOAK_SECONDS, Run, load
from bench.servers import start_servers

PAUSED = "paused"


def run_benchmark(name: str, run: Run) -> Iterator[dict[str, Any]]:
    """Run one benchmark and yield its results. Its changes to the environment variables are undone."""
    started = time.monotonic()
    with patch.dict(os.environ):
        for result in load(name)(run):
            result.metrics["took_s"] = round(time.monotonic() - started, 1)
            yield result.as_dict()


def _wait_for_turn() -> None:
    print(PAUSED, flush=True)
    if not sys.stdin.readline():
        sys.exit("The comparison has ended.")


def main() -> None:
    """Run the benchmarks that are named on stdin."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--duration", type=int, default=SOAK_SECONDS)
    parser.add_argument("--events", type=int, default=0)
    options = parser.parse_args()
    with start_servers() as servers:
        run = Run(
            servers,
            quick=options.quick,
            soak_seconds=options.duration,
            events=options.events,
            pause=_wait_for_turn,
        )
        print("ready", flush=True)
        for line in sys.stdin:
            try:
                results = list(run_benchmark(line.strip(), run))
            except Exception:  # Continue with the other benchmarks.
                traceback.print_exc()
                results = []
            print(json.dumps(results), flush=True)


if __name__ == "__main__":
    main()
