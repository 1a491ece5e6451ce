"""The environment (stage) of one test: a database, a broker, a receiver and subprocesses."""

import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from celery import Celery
from django.db import transaction

from scripts.servers.processes import wait_until
from tests.e2e import invariants
from tests.e2e.broker import Broker, Ticker
from tests.e2e.choice import Choice
from tests.e2e.processes import Beat, Process, Worker
from tests.e2e.settings import ALIAS
from tests.support.net.receiver import Receiver
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit, emit_many
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.models import Endpoint

# A lease lasts only two seconds longer than the total timeout, so tests can wait for it to expire.
SHORT: dict[str, Any] = {
    "webhooks_app.pipeline.lease.claim:LEASE_MARGIN": 2.0,
    "webhooks_app.pipeline.sending.send:SPARE_SECONDS": 0.5,
}
QUICK: dict[str, Any] = {"waits": [1] * 12, "jitter": 0.0}
# For tests that wait for leases to expire. On a busy machine, even a healthy request can time out.
SHORT_LEASE: dict[str, Any] = {**QUICK, "connect_timeout": 0.5, "total_timeout": 1.0}
TICK_SECONDS = 0.3
AGENT = "webhooks_app.destinations.https:USER_AGENT"


class Stage:
    """The environment of a test.

    It emits events and runs actions in the pytest process, like a web process.
    """

    def __init__(self, folder: Path, app: Celery, broker: Broker, receiver: Receiver, database: str) -> None:
        self.folder, self.broker, self.receiver = folder, broker, receiver
        self.actor = operator("system", "e2e")
        self.choice = Choice(
            database=database,
            broker=broker.url,
            port=receiver.port,
            transport_options=broker.options,
            webhooks={"QUEUE_NAME": broker.queue},
            constants=dict(SHORT),
        )
        self._app = app
        self._stack = contextlib.ExitStack()
        self.workers: list[Worker] = []

    def endpoint(self, name: str = "a", *, tenant: str | None = "t", **fields: Any) -> Endpoint:
        """Register an endpoint at the receiver's path `/name`: 13 attempts, a second apart."""
        values = {"events": ["*"], "policy_overrides": QUICK, **fields}
        values["platform"] = tenant is None and "partner_id" not in fields
        return register_endpoint(
            self.actor, {"url": self.receiver.url(name), "tenant_id": tenant, **values}
        ).endpoint

    def emit(self, count: int = 1, *, tenant: str = "t", **fields: Any) -> list[str]:
        """Emit each event in its own transaction, and return the IDs."""
        return [self._emit(index, tenant, fields) for index in range(count)]

    def _emit(self, index: int, tenant: str, fields: dict[str, Any]) -> str:
        values = {"type": "order.paid", "data": {"place": index}, **fields}
        with transaction.atomic(using=ALIAS):
            return emit(tenant=tenant, **values).id

    def emit_many(self, count: int, *, tenant: str = "t", **fields: Any) -> list[str]:
        """Emit events in transactions of 100, and return the IDs."""
        ids: list[str] = []
        for start in range(0, count, 100):
            items = [
                {"type": "order.paid", "data": {"place": index}, "tenant": tenant, **fields}
                for index in range(start, min(start + 100, count))
            ]
            with transaction.atomic(using=ALIAS):
                ids += [ref.id for ref in emit_many(items)]
        return ids

    def worker(
        self, *, wait: bool = True, name: str = "", faults: Sequence[dict[str, Any]] = (), **options: Any
    ) -> Worker:
        """Start a worker with its own injected `faults`. Its `name` appears in each request's User-Agent."""
        self.choice.faults = [{"flag": self.flag(fault), **fault} for fault in faults]
        constants = {**self.choice.constants, **({AGENT: name} if name else {})}
        worker = Worker(self.folder, replace(self.choice, constants=constants), **options)
        self.choice.faults = []
        self.keep(worker)
        self.workers.append(worker)
        return worker.start(wait=wait)

    def crew(self, *names: str, **options: Any) -> list[Worker]:
        """Start a single-process worker for each name concurrently, and wait until all are ready."""
        workers = [self.worker(wait=False, name=name, concurrency=1, **options) for name in names]
        return [worker.await_ready() for worker in workers]

    def keep(self, process: Process) -> None:
        """Register a process to be stopped when the test ends."""
        self._stack.callback(process.close)

    def flag(self, fault: dict[str, Any]) -> str:
        """Return the path of an injected fault's marker file."""
        return str(self.folder / f"{fault['at']}-{fault['when']}-{fault['do']}".replace("/", "_"))

    def struck(self, fault: dict[str, Any], index: int = 0) -> int | None:
        """Return the ID of the process in which an injected fault triggered, or None."""
        path = Path(f"{self.flag(fault)}.{index}")
        text = path.read_text() if path.exists() else ""
        return int(text) if text else None

    def beat(self) -> Beat:
        """Start a real beat."""
        beat = Beat(self.folder, self.choice)
        self.keep(beat)
        return beat.start()

    def tick(self, seconds: float = TICK_SECONDS) -> Ticker:
        """Publish the periodic task from a thread until the test ends."""
        ticker = Ticker(self._app, self.broker, seconds)
        self._stack.callback(ticker.stop)
        return ticker

    def send(self, task: str, *args: Any) -> None:
        """Publish one wake-up message."""
        # A pooled connection would still point at the broker of an earlier test.
        with self._app.connection_for_write(self.broker.url) as connection:
            options = {"queue": self.broker.queue, "ignore_result": True, "expires": 60}
            self._app.send_task(task, args, connection=connection, **options)

    def pause_until(self, timestamp: float) -> None:
        """Sleep until the monotonic clock reaches this time."""
        time.sleep(max(0.0, timestamp - time.monotonic()))

    def seen(self, event_id: str) -> bool:
        """Whether the receiver was sent this event."""
        return any(post.event_id == event_id for post in list(self.receiver.posts))

    def rows(self, sql: str, *values: Any) -> list[tuple[Any, ...]]:
        """Run a statement in the test's database."""
        return invariants.rows(sql, *values)

    def value(self, sql: str, *values: Any) -> Any:
        """Return the first column of the first row."""
        return invariants.rows(sql, *values)[0][0]

    def open(self) -> int:
        """Return the number of pending outbox entries and deliveries."""
        return int(
            self.value(
                """SELECT (SELECT count(*) FROM webhooks_app_outboxentry WHERE dispatched_at IS NULL) +
                (SELECT count(*) FROM webhooks_app_delivery WHERE state = 'pending') +
                (SELECT count(*) FROM webhooks_app_event WHERE fanned_out_at IS NULL)"""
            )
        )

    def settle(self, seconds: float = TIMEOUT_SECONDS) -> None:
        """Wait until no work is pending. On timeout, fail with the workers' logs."""
        self.until(lambda: self.open() == 0, "all work is finished", seconds=seconds, every=0.05)

    def until(
        self, check: Callable[[], bool], what: str, *, seconds: float = TIMEOUT_SECONDS, every: float = 0.02
    ) -> None:
        """Wait until `check()` is true. Fail the test on timeout."""
        if not wait_until(check, seconds=seconds, every=every):
            pytest.fail(f"Timed out after {seconds} s waiting for: {what}\n{self.logs()}")

    def logs(self) -> str:
        """Return the pending work and the end of each worker's log, without periodic task lines."""
        ends = []
        for worker in self.workers:
            lines = [line for line in worker.text().splitlines() if "webhooks_app.tick[" not in line]
            ends.append(f"--- {worker.log.name}\n" + "\n".join(lines)[-2500:])
        return "\n".join([*ends, str(self.states())])

    def states(self) -> list[tuple[Any, ...]]:
        """Return how many deliveries are in each state."""
        return self.rows(
            """SELECT state, attempts, lease_until, due_at, last_error, count(*) FROM webhooks_app_delivery
            GROUP BY 1, 2, 3, 4, 5 ORDER BY 6 DESC LIMIT 10"""
        )

    def close(self) -> None:
        """End every process."""
        self._stack.close()
