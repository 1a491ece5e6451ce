"""What an installation without events costs the database."""

import time
from collections.abc import Iterator

from celery import current_app

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import TENANT
from bench.processes import StandaloneWorker
from bench.results import Result, at_most
from bench.stage import STANDALONE_QUEUE, Stage, use_queue
from webhooks_app import beat_schedule

# PostgreSQL publishes the counters of an idle session within ten seconds.
SETTLE_SECONDS = 15
_COUNTERS = """SELECT xact_commit + xact_rollback, numbackends FROM pg_stat_database WHERE datname = '{}'"""


def idle_transactions(run: Run) -> Iterator[Result]:
    """Count one minute of transactions of a worker with the shipped beat schedule."""
    for processes, target in ((2, 120), (8, 180)):
        with run.stage() as stage:
            filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
            stage.start_worker(processes=processes)
            stage.disconnect()
            _run_beat(SETTLE_SECONDS)
            before, _ = _read_counters(stage)
            _run_beat(60)
            after, connections = _read_counters(stage)
        metrics = {"transactions_per_minute": after - before, "connections": connections}
        yield Result(f"idle_{processes}_processes", metrics, (at_most("transactions_per_minute", target),))


def idle_standalone_transactions(run: Run) -> Iterator[Result]:
    """Count one minute of transactions of `webhooks_run`, with notifications and without them."""
    target = at_most("transactions_per_minute", 110)
    yield Result("idle_run", _count_standalone(run, STANDALONE_QUEUE), (target,))
    yield Result("idle_run_poll", _count_standalone(run, "poll"))


def _count_standalone(run: Run, queue: str) -> dict[str, int]:
    with run.stage() as stage, use_queue(queue):
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.add_worker(StandaloneWorker(stage.url, queue=queue))
        stage.warm_up()
        stage.disconnect()
        time.sleep(SETTLE_SECONDS)
        before, _ = _read_counters(stage)
        time.sleep(60)
        after, connections = _read_counters(stage)
    return {"transactions_per_minute": after - before, "connections": connections}


def _run_beat(seconds: int) -> None:
    entries = [entry for entry in beat_schedule().values() if entry["schedule"] <= seconds]
    for second in range(seconds):
        for entry in entries:
            if second % entry["schedule"] == 0:
                current_app.send_task(entry["task"], **entry["options"])
        time.sleep(1)


def _read_counters(stage: Stage) -> tuple[int, int]:
    output = stage.servers.postgres.sql(_COUNTERS.format(stage.name), database="postgres")
    transactions, connections = output.split("|")
    return int(transactions), int(connections)
