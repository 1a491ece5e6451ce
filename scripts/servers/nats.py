"""A private NATS server with JetStream."""

import os
import shutil
from collections.abc import Sequence

from scripts.servers.processes import Server, ServerError, ask


def find_program() -> str | None:
    """Return the path of the server. Debian installs it outside an ordinary user's PATH."""
    return shutil.which("nats-server", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


class Nats(Server):
    """NATS with JetStream on a free loopback port. Its streams survive a restart.

    Args:
        configuration: Additional configuration lines, for example to define users.
        limits: The content of JetStream's `limits` block.
    """

    name = "nats"

    def __init__(self, configuration: str = "", *, limits: str = "") -> None:
        program = find_program()
        if program is None:
            raise ServerError("NATS is not installed (package nats-server)")
        super().__init__()
        self.program = program
        self.configuration = configuration
        self.limits = limits
        self.url = f"nats://127.0.0.1:{self.port}"

    def prepare(self) -> None:
        listen = f'listen: "127.0.0.1:{self.port}"'
        store = f'jetstream {{ store_dir: "{self.folder}", limits {{ {self.limits} }} }}'
        (self.folder / "nats.conf").write_text(f"{listen}\n{store}\n{self.configuration}\n")

    def command(self) -> Sequence[str]:
        return [self.program, "-c", str(self.folder / "nats.conf")]

    def ready(self) -> bool:
        return ask(self.port, b"").startswith(b"INFO ")
