"""The receiver, relay and worker processes of a benchmark."""

import http.client
import json
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import certifi
import trustme

from bench.receiver import Job
from scripts.servers.processes import Server, ask, descendants, free_port

ROOT = Path(__file__).resolve().parent.parent


class PythonProcess(Server):
    """A process that runs code from this checkout with the current user and environment."""

    def __init__(self) -> None:
        super().__init__()
        self.account = None

    def environment(self) -> Mapping[str, str]:
        return {**os.environ, "PYTHONPATH": str(ROOT)}


class Receiver(PythonProcess):
    """The receiver process, with methods to query its statistics."""

    name = "receiver"

    def __init__(self) -> None:
        super().__init__()
        self.tls_port = free_port()
        self.ca = self.folder / "ca.pem"
        ca = trustme.CA()
        # A bundle of real size shows what a client spends on loading it.
        self.ca.write_bytes(Path(certifi.where()).read_bytes() + ca.cert_pem.bytes())
        # TLS clients reject a wildcard directly below a top-level domain, such as *.bench.
        certificate = ca.issue_cert("receiver.bench", "*.receiver.bench")
        self._files = [self.folder / "certificate.pem", self.folder / "key.pem"]
        certificate.cert_chain_pems[0].write_to_path(self._files[0])
        certificate.private_key_pem.write_to_path(self._files[1])

    def command(self) -> Sequence[str]:
        ports = [str(self.port), str(self.tls_port)]
        return [sys.executable, "-m", "bench.receiver", *ports, *map(str, self._files)]

    def ready(self) -> bool:
        return ask(self.port, b"GET /-/count HTTP/1.1\r\n\r\n").startswith(b"HTTP/1.1 200")

    def endpoint(self, group: str, *, wait_ms: int = 0, host: str = "receiver", tls: bool = False) -> str:
        """Return an endpoint URL that responds after `wait_ms` and counts its requests under `group`."""
        scheme, port = ("https", self.tls_port) if tls else ("http", self.port)
        return f"{scheme}://{host}.bench:{port}/{group}/{wait_ms}/"

    def count(self) -> int:
        """Return how many requests have arrived."""
        return int(self._control("count"))

    def stats(self, group: str) -> dict[str, Any]:
        """Return the statistics of a group."""
        return dict(self._control("stats").get(group, {"count": 0, "timed": 0}))

    def get_verified_arrivals(self, group: str) -> dict[float, float]:
        """Return when each event of a group first arrived with a valid signature, by its emit time."""
        return dict(self._control(f"verified:{group}"))

    def list_jobs(self, group: str) -> list[Job]:
        """Return the log of a group's pool, in order of arrival."""
        return [Job(*values) for values in self._control(f"jobs:{group}")]

    def list_requests(self, group: str) -> list[tuple[float, float]]:
        """Return the emit time and the latency of each of a group's requests, in order of arrival."""
        return [(emitted_at, seconds) for emitted_at, seconds in self._control(f"log:{group}")]

    def reset(self) -> None:
        """Reset the statistics."""
        self._control("reset")

    def _control(self, command: str) -> Any:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            connection.request("GET", f"/-/{command}")
            return json.loads(connection.getresponse().read())
        finally:
            connection.close()


class Relay(PythonProcess):
    """A process that forwards connections to a loopback port, and delays and counts the clients' writes."""

    name = "relay"

    def __init__(self, upstream_port: int) -> None:
        super().__init__()
        self._control_port, self._upstream_port = free_port(), upstream_port

    def command(self) -> Sequence[str]:
        ports = (self.port, self._control_port, self._upstream_port)
        return [sys.executable, "-m", "bench.relay", *map(str, ports)]

    def ready(self) -> bool:
        return bool(ask(self._control_port, b"count\n"))

    def set_delay(self, milliseconds: float) -> None:
        """Set the delay of future writes, including those on open connections."""
        self._control(f"delay {milliseconds}")

    def set_upstream(self, port: int) -> None:
        """Forward new connections to another port."""
        self._control(f"upstream {port}")

    def count_writes(self) -> int:
        """Return how many writes the clients have made."""
        return self._control("count")

    def _control(self, command: str) -> int:
        return int(ask(self._control_port, f"{command}\n".encode(), seconds=30))


class Worker(PythonProcess):
    """A Celery worker with two prefork processes and one queue, as in the Compose file."""

    name = "worker"
    stop_seconds = 0.1  # Do not wait for hanging requests. The database is discarded anyway.

    def __init__(self, database_url: str, *, processes: int) -> None:
        super().__init__()
        self._database_url, self.processes = database_url, processes
        self._ready = self.folder / "ready"

    def environment(self) -> Mapping[str, str]:
        variables = {"BENCH_DATABASE_URL": self._database_url, "BENCH_READY": str(self._ready)}
        return {**super().environment(), **variables}

    def command(self) -> Sequence[str]:
        options = ["-P", "prefork", "-c", str(self.processes), "-Q", "webhooks", "-l", "WARNING"]
        quiet_options = ["--without-gossip", "--without-mingle"]
        options += ["-n", f"bench-{self.port}@%h"]
        return [sys.executable, "-m", "celery", "-A", "bench.celeryapp", "worker", *options, *quiet_options]

    def ready(self) -> bool:
        return self._ready.exists()

    def count_tasks(self) -> int:
        """Return how many tasks the worker has passed to its pool."""
        return self._ready.stat().st_size if self._ready.exists() else 0

    @property
    def children(self) -> list[int]:
        """The worker's pool processes."""
        return [pid for pid in descendants(self.pid) if pid != self.pid]


class StandaloneWorker(Worker):
    """One `webhooks_run` process."""

    def __init__(self, database_url: str, *, queue: str) -> None:
        super().__init__(database_url, processes=1)
        self._queue = queue

    def environment(self) -> Mapping[str, str]:
        return {
            **super().environment(),
            "BENCH_QUEUE": self._queue,
            "DJANGO_SETTINGS_MODULE": "bench.settings",
        }

    def command(self) -> Sequence[str]:
        return [sys.executable, "-m", "django", "webhooks_run", "--skip-checks"]

    def ready(self) -> bool:
        return "Delivering webhooks" in self.tail()

    @property
    def children(self) -> list[int]:
        """The process that does the work."""
        return [self.pid]
