"""The work per delivery, in counts that hardly depend on the machine's speed."""

import json
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from django.db import connection

from bench import filling
from bench.benchmarks import Run
from bench.processes import StandaloneWorker
from bench.results import Result
from bench.stage import STANDALONE_QUEUE, Stage, use_queue

TENANT = "tenant"
LISTED_FUNCTIONS = 150
_SUM_STATEMENTS = """
    SELECT sum(calls), sum(shared_blks_hit + shared_blks_read), sum(wal_bytes)
    FROM pg_stat_statements
"""


class CountedWorker(StandaloneWorker):
    """A `webhooks_run` process whose calls and statements are counted."""

    def __init__(self, database_url: str) -> None:
        super().__init__(database_url, queue=STANDALONE_QUEUE)
        self._calls = self.folder / "calls.json"

    def environment(self) -> Mapping[str, str]:
        return {**super().environment(), "PGOPTIONS": "-c pg_stat_statements.track=top"}

    def command(self) -> Sequence[str]:
        return [sys.executable, "-m", "bench.call_counter", str(self._calls), "webhooks_run", "--skip-checks"]

    def read_calls(self, stage: Stage) -> Counter[str]:
        """Return how often each function has been called since the process started."""
        self._calls.unlink(missing_ok=True)
        os.kill(self.pid, signal.SIGUSR2)
        stage.wait(self._calls.exists)
        return Counter(json.loads(self._calls.read_text()))


def count_work(run: Run) -> Iterator[Result]:
    """Count the worker's calls, statements, buffers and WAL for the backlog of `throughput_1`."""
    events = run.size(10_000, 1_000)
    with run.stage() as stage, use_queue(STANDALONE_QUEUE), connection.cursor() as cursor:
        cursor.execute("CREATE EXTENSION pg_stat_statements")
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        worker = CountedWorker(stage.url)
        stage.add_worker(worker)
        stage.warm_up()
        earlier_calls = worker.read_calls(stage)
        cursor.execute("SELECT pg_stat_statements_reset()")
        filling.commit_events([TENANT] * events)
        stage.wake()
        stage.wait(lambda: stage.receiver.count() >= events, progress=stage.receiver.count)
        stage.wait(stage.is_idle)
        calls = worker.read_calls(stage) - earlier_calls
        cursor.execute(_SUM_STATEMENTS)
        statements, buffers, wal_bytes = map(int, cursor.fetchone())
    if run.profile:
        for function, count in calls.most_common(LISTED_FUNCTIONS):
            print(f"{count / events:8.2f}  {function}", file=sys.stderr)
    totals = {"calls": calls.total(), "statements": statements, "buffers": buffers, "wal_bytes": wal_bytes}
    metrics = {f"{name}_per_delivery": round(total / events, 3) for name, total in totals.items()}
    yield Result("delivery_counts", metrics)
