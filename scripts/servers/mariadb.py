"""A private MariaDB server."""

import os
import shutil
from collections.abc import Sequence

from scripts.servers.processes import Server, ServerError, ask


def find_program() -> str | None:
    """Return the path of the server. Debian installs it outside an ordinary user's PATH."""
    return shutil.which("mariadbd", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


class MariaDB(Server):
    """MariaDB on a free loopback port, without authentication and with an empty database named `shop`."""

    name = "mariadb"

    def __init__(self) -> None:
        program = find_program()
        if program is None:
            raise ServerError("MariaDB is not installed (package mariadb-server-core)")
        super().__init__()
        self.program = program
        self.url = f"mysql://shop@127.0.0.1:{self.port}/shop"

    def prepare(self) -> None:
        # A database is a directory. Without grant tables, the server needs no other initialization.
        self.run(["mkdir", "-p", "data/shop"])

    def command(self) -> Sequence[str]:
        return [
            self.program,
            "--no-defaults",
            "--skip-grant-tables",
            "--skip-name-resolve",
            "--bind-address=127.0.0.1",
            f"--port={self.port}",
            f"--socket={self.folder}/socket",
            f"--datadir={self.folder}/data",
            "--character-set-server=utf8mb4",
            "--innodb-log-file-size=8M",
        ]

    def ready(self) -> bool:
        return b"MariaDB" in ask(self.port, b"")
