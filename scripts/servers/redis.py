"""A private Redis (or Valkey)."""

import shutil
from collections.abc import Sequence

from scripts.servers.processes import Server, ServerError, ask


def find_program() -> str | None:
    """Return the path of the server program."""
    return shutil.which("redis-server") or shutil.which("valkey-server")


class Redis(Server):
    """Redis on a free loopback port.

    Args:
        persist: Use an append-only file so that data survives a restart. Off by default.
        user: The rules for an additional user, in `ACL SETUSER` syntax.
    """

    name = "redis"

    def __init__(self, *, persist: bool = False, user: Sequence[str] = ()) -> None:
        program = find_program()
        if program is None:
            raise ServerError("Redis is not installed (package redis-server)")
        super().__init__()
        self.program = program
        self.persist = persist
        self.user = user
        self.url = f"redis://127.0.0.1:{self.port}/0"

    def command(self) -> Sequence[str]:
        return [
            self.program,
            *("--bind", "127.0.0.1"),
            *("--port", str(self.port)),
            *("--dir", str(self.folder)),
            *("--save", ""),
            *("--appendonly", "yes" if self.persist else "no"),
            *(("--user", *self.user) if self.user else ()),
        ]

    def ready(self) -> bool:
        return ask(self.port, b"PING\r\n").startswith(b"+PONG")

    def flush(self) -> None:
        """Delete all data with FLUSHALL."""
        ask(self.port, b"FLUSHALL\r\n")


class Sentinel(Redis):
    """A Redis Sentinel that monitors the server on a loopback port."""

    name = "sentinel"
    master_name = "main"

    def __init__(self, master_port: int) -> None:
        super().__init__()
        self.master_port = master_port
        self.url = f"sentinel://127.0.0.1:{self.port}"

    def prepare(self) -> None:
        config = self.folder / "sentinel.conf"
        config.write_text(f"sentinel monitor {self.master_name} 127.0.0.1 {self.master_port} 1\n")
        self._change_owner(config)  # A Sentinel rewrites this file.

    def command(self) -> Sequence[str]:
        return [self.program, "sentinel.conf", "--sentinel", "--bind", "127.0.0.1", "--port", str(self.port)]
