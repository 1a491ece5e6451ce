"""The processes that each compared system needs."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from bench.benchmarks.peer import PeerWorker
from bench.peer import install
from bench.processes import StandaloneWorker, Worker
from bench.stage import STANDALONE_QUEUE, BenchError, Stage
from bench.systems.outpost import Outpost
from bench.systems.private_network import is_network_private
from scripts.servers.svix import Svix
from scripts.services import RabbitMQ, Redis, Server

# With django-webhook2, each request occupies a process. At 100 events per second, about 25 requests are open,
# including those that hang until their timeout.
LARGE_POOL = 48
# The environment variable that has the path of each server's binary.
PROGRAMS = {"svix": "BENCH_SVIX", "outpost": "BENCH_OUTPOST"}


@dataclass(frozen=True, slots=True)
class Setup:
    """A running system.

    Attributes:
        client: The key in `clients.CLIENTS`.
        environment: The additional variables of the emitting processes.
        queue: The server from which the worker takes its work.
        others: Further processes, except for PostgreSQL.
    """

    client: str
    environment: dict[str, str]
    worker: Server
    queue: Server
    others: tuple[Server, ...] = ()
    python: str = sys.executable


class Beat(Worker):
    """Celery beat with the shipped schedule."""

    name = "beat"

    def command(self) -> Sequence[str]:
        return [sys.executable, "-m", "celery", "-A", "bench.celeryapp", "beat", "-l", "INFO"]

    def ready(self) -> bool:
        return "beat: Starting" in self.tail()


class FloorWorker(StandaloneWorker):
    """The bare worker of `bench.systems.floor`."""

    def command(self) -> Sequence[str]:
        return [sys.executable, "-m", "bench.systems.floor"]


def list_systems() -> list[str]:
    """Return the systems in BENCH_SYSTEMS, or else all that are available."""
    available = [name for name in SETUPS if name not in PROGRAMS or os.environ.get(PROGRAMS[name])]
    names = os.environ.get("BENCH_SYSTEMS", "").split() or available
    for name in names:
        if name not in available:
            raise BenchError(f"{name} is not available; choose from: {', '.join(available)}")
        if name in PROGRAMS and not is_network_private():
            raise BenchError(f"To include {name}, use `python -m bench.systems.private_network`.")
    return names


def _start_standalone(stage: Stage, stack: ExitStack) -> Setup:
    worker = stack.enter_context(StandaloneWorker(stage.url, queue=STANDALONE_QUEUE))
    return Setup("run", dict(worker.environment()), worker, stage.servers.postgres)


def _start_floor(stage: Stage, stack: ExitStack) -> Setup:
    worker = stack.enter_context(FloorWorker(stage.url, queue=STANDALONE_QUEUE))
    return Setup("run", dict(worker.environment()), worker, stage.servers.postgres)


def _start_celery(stage: Stage, stack: ExitStack) -> Setup:
    worker = stack.enter_context(Worker(stage.url, processes=2))
    beat = stack.enter_context(Beat(stage.url, processes=1))
    return Setup("celery", dict(worker.environment()), worker, stage.servers.redis, (beat,))


def _start_django_webhook2(stage: Stage, stack: ExitStack) -> Setup:
    if not is_network_private():
        install.install_peer()
    worker = stack.enter_context(PeerWorker(stage.url, processes=LARGE_POOL))
    environment = dict(worker.environment())
    return Setup("django_webhook2", environment, worker, stage.servers.redis, python=install.PYTHON)


def _start_svix(stage: Stage, stack: ExitStack) -> Setup:
    redis = stack.enter_context(Redis(persist=True))
    server = Svix(os.environ[PROGRAMS["svix"]], stage.url, redis.url, SSL_CERT_FILE=str(stage.receiver.ca))
    stack.enter_context(server)
    return Setup("svix", _describe_api(server, server.create_token()), server, redis)


def _start_outpost(stage: Stage, stack: ExitStack) -> Setup:
    redis = stack.enter_context(Redis(persist=True))
    rabbitmq = stack.enter_context(RabbitMQ())
    server = Outpost(
        os.environ[PROGRAMS["outpost"]],
        POSTGRES_URL=f"{stage.url}?sslmode=disable",
        REDIS_HOST="127.0.0.1",
        REDIS_PORT=str(redis.port),
        RABBITMQ_SERVER_URL=rabbitmq.url.rstrip("/"),
        SSL_CERT_FILE=str(stage.receiver.ca),
    )
    stack.enter_context(server)
    return Setup("outpost", _describe_api(server, server.token), server, rabbitmq, (redis,))


def _describe_api(server: Server, token: str) -> dict[str, str]:
    return {
        "DJANGO_SETTINGS_MODULE": "bench.systems.settings",
        "BENCH_API_PORT": str(server.port),
        "BENCH_API_TOKEN": token,
    }


SETUPS: dict[str, Callable[[Stage, ExitStack], Setup]] = {
    "run": _start_standalone,
    "svix": _start_svix,
    "outpost": _start_outpost,
    "floor": _start_floor,
    "celery": _start_celery,
    "django_webhook2": _start_django_webhook2,
}
