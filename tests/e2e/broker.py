"""Isolates each test with its own database in the shared Redis or its own queue in RabbitMQ."""

import contextlib
import os
import secrets
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import redis
from celery import Celery

from webhooks_app.pipeline.publisher import TICK


@dataclass(frozen=True, slots=True)
class Broker:
    """The broker for wake-up messages. `options` are its transport options."""

    url: str
    queue: str = "webhooks"
    options: dict[str, Any] = field(default_factory=dict)


def redis_broker(url: str, **options: Any) -> Broker:
    """Return an unused Redis database. Database 0 holds counters that rotate through the other 15."""
    # Each test process has its own share, or quick tests would reach the database of a long one.
    process = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    numbers = range(1 + process % 15, 16, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")))
    with redis.Redis.from_url(url) as counter:
        number = numbers[int(counter.incr(f"e2e:databases:{process}")) % len(numbers)]
    own = f"{url.rpartition('/')[0]}/{number}"
    with redis.Redis.from_url(own) as client:
        client.flushdb()
    return Broker(own, options=options)


def rabbitmq_broker(url: str) -> Broker:
    """Return a unique queue in the RabbitMQ server at `url`."""
    return Broker(url, queue=f"webhooks-{secrets.token_hex(4)}")


@contextlib.contextmanager
def celery_uses(app: Celery, broker: Broker) -> Iterator[None]:
    """Point this process's Celery app at the broker."""
    changed = {"broker_url": broker.url, "broker_transport_options": broker.options}
    before = {name: app.conf[name] for name in changed}
    app.conf.update(changed)
    try:
        yield
    finally:
        app.conf.update(before)


class Ticker:
    """Publishes the periodic task repeatedly, as beat does, and keeps trying during a broker outage."""

    def __init__(self, app: Celery, broker: Broker, seconds: float) -> None:
        self._app, self._broker, self._seconds = app, broker, seconds
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.wait(self._seconds):
            with contextlib.suppress(Exception), self._connection() as connection:
                self._app.send_task(
                    TICK,
                    queue=self._broker.queue,
                    connection=connection,
                    retry=False,
                    ignore_result=True,
                    expires=5,
                )

    def _connection(self) -> Any:
        options = dict(self._broker.options)
        if self._broker.url.startswith("redis"):
            options |= {"socket_timeout": 0.5, "socket_connect_timeout": 0.5}
        return self._app.connection_for_write(
            self._broker.url, connect_timeout=0.5, transport_options=options
        )

    def stop(self) -> None:
        """Stop publishing the periodic task."""
        self._stopped.set()
        self._thread.join(5)
