"""A private MySQL server. Debian does not package MySQL, so its tests are optional."""

import os
from collections.abc import Sequence

from scripts.servers.kafka import OptionalServerError
from scripts.servers.processes import Server, ask


class MySQL(Server):
    """The program that TEST_MYSQLD names, on a free loopback port and with an empty database named `shop`."""

    name = "mysql"
    start_seconds = 120.0

    def __init__(self) -> None:
        program = os.environ.get("TEST_MYSQLD")
        if not program:
            raise OptionalServerError("MySQL (set TEST_MYSQLD to the path of mysqld)")
        super().__init__()
        self.options = [program, "--no-defaults", f"--datadir={self.folder}/data"]
        self.url = f"mysql://root@127.0.0.1:{self.port}/shop"

    def prepare(self) -> None:
        if not (self.folder / "data").exists():
            self.run([*self.options, "--initialize-insecure"])
            (self.folder / "init.sql").write_text("CREATE DATABASE IF NOT EXISTS shop;\n")

    def command(self) -> Sequence[str]:
        return [
            *self.options,
            "--bind-address=127.0.0.1",
            f"--port={self.port}",
            f"--socket={self.folder}/socket",
            f"--init-file={self.folder}/init.sql",
            "--mysqlx=OFF",
        ]

    def ready(self) -> bool:
        return b"_password" in ask(self.port, b"")  # The greeting names the authentication method.
