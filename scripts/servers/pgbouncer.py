"""A private PgBouncer."""

import signal
from collections.abc import Sequence
from urllib.parse import urlsplit

from scripts.servers.processes import Server, ServerError, find_daemon


def find_program() -> str | None:
    """Return the path of the server."""
    return find_daemon("pgbouncer")


class PgBouncer(Server):
    """PgBouncer on a free loopback port, in front of the database at `upstream_url`.

    It uses its server connections in turn, so code that relies on session state fails quickly.
    """

    name = "pgbouncer"
    stop_signal = signal.SIGKILL  # Recent versions wait for their clients after SIGTERM.

    def __init__(self, upstream_url: str, *, pool_mode: str = "transaction") -> None:
        program = find_program()
        if program is None:
            raise ServerError("PgBouncer is not installed (package pgbouncer)")
        super().__init__()
        self.program = program
        self.pool_mode = pool_mode
        self.upstream = urlsplit(upstream_url)
        self.url = f"postgres://{self.upstream.username}@127.0.0.1:{self.port}{self.upstream.path}"

    def prepare(self) -> None:
        upstream = self.upstream
        password = f" password={upstream.password}" if upstream.password else ""
        lines = [
            "[databases]",
            f"* = host={upstream.hostname} port={upstream.port or 5432} user={upstream.username}{password}",
            "[pgbouncer]",
            "listen_addr = 127.0.0.1",
            f"listen_port = {self.port}",
            "unix_socket_dir =",
            "auth_type = any",
            f"pool_mode = {self.pool_mode}",
            "min_pool_size = 3",
            "server_round_robin = 1",
        ]
        (self.folder / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
        self.log.unlink(missing_ok=True)

    def command(self) -> Sequence[str]:
        return [self.program, str(self.folder / "pgbouncer.ini")]

    def ready(self) -> bool:
        return "process up" in self.tail()
