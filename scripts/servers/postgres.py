"""A private PostgreSQL server."""

import os
import shutil
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

from scripts.servers.processes import Server, ServerError

USER = "webhooks"
DEBIAN_FOLDER = Path("/usr/lib/postgresql")
BIN_VARIABLE = "TEST_POSTGRES_BIN"
LOCALE_VARIABLE = "TEST_POSTGRES_LOCALE"
# As in most installations, and unlike in the locale `C`, an ordinary index cannot find a prefix.
DEFAULT_LOCALE = "C.UTF-8"
NOT_DURABLE = {"fsync": "off", "synchronous_commit": "off", "full_page_writes": "off"}
# Disable autovacuum so that statistics do not change while a test inspects query plans.
NO_AUTOVACUUM = {"autovacuum": "off"}


def find_bin() -> Path | None:
    """Return the directory of the chosen binaries, or of the newest, which Debian keeps outside the PATH."""
    if chosen := os.environ.get(BIN_VARIABLE):
        return Path(chosen).resolve()
    folders = [path.parent for path in DEBIAN_FOLDER.glob("*/bin/initdb")]
    if folders:
        return max(folders, key=lambda folder: float(folder.parent.name))
    initdb = shutil.which("initdb")
    return Path(initdb).resolve().parent if initdb else None


class Postgres(Server):
    """PostgreSQL on a free loopback port. The database and role are named `webhooks`, with no password.

    Args:
        durable: Keep fsync and autovacuum on (the default). Disable only if the server is never killed.
        settings: Additional server settings, such as {"max_connections": "50"}.
    """

    name = "postgres"
    stop_signal = signal.SIGINT  # Fast shutdown, which terminates open sessions.

    def __init__(self, *, durable: bool = True, settings: Mapping[str, str] | None = None) -> None:
        bin_directory = find_bin()
        if bin_directory is None:
            raise ServerError("PostgreSQL is not installed (package postgresql)")
        self.bin = bin_directory
        super().__init__()
        self.data = self.folder / "data"
        self.settings = (
            self._defaults() | ({} if durable else NOT_DURABLE | NO_AUTOVACUUM) | dict(settings or {})
        )
        self.url = self.url_of(USER)
        self._database_exists = False

    def _defaults(self) -> dict[str, str]:
        return {
            "listen_addresses": "127.0.0.1",
            "port": str(self.port),
            "unix_socket_directories": str(self.folder),
            "max_connections": "200",
            "max_prepared_transactions": "10",
            "shared_buffers": "128MB",
            "timezone": "UTC",
            "jit": "off",
        }

    def url_of(self, database: str) -> str:
        """Return the URL of a database of this server."""
        return f"postgres://{USER}@127.0.0.1:{self.port}/{database}"

    def replicate_from(self, primary: Postgres) -> None:
        """Copy a running server, so that this server starts as its standby. Call this before `start()`."""
        options = ["-U", USER, "-D", str(self.data), "--write-recovery-conf", "--checkpoint=fast"]
        self.run([str(self.bin / "pg_basebackup"), *primary._connection_options(), *options])
        self._database_exists = True

    def prepare(self) -> None:
        if self.data.exists():
            (self.data / "postmaster.pid").unlink(missing_ok=True)
            return
        locale = os.environ.get(LOCALE_VARIABLE) or DEFAULT_LOCALE
        options = ["--auth=trust", f"--username={USER}", "--encoding=UTF8", f"--locale={locale}", "--no-sync"]
        self.run([str(self.bin / "initdb"), "-D", str(self.data), *options])

    def command(self) -> Sequence[str]:
        settings = [part for item in self.settings.items() for part in ("-c", "=".join(item))]
        return [str(self.bin / "postgres"), "-D", str(self.data), *settings]

    def ready(self) -> bool:
        """Return whether the server accepts queries. Create the database on the first start."""
        process = self.spawn([str(self.bin / "pg_isready"), "-q", *self._connection_options()])
        if process.wait():
            return False
        if not self._database_exists:
            self.create_database(USER)
            self._database_exists = True
        return True

    def create_database(self, name: str) -> str:
        """Create an empty database and return its URL."""
        self.run([str(self.bin / "createdb"), *self._connection_options(), "-U", USER, name])
        return self.url_of(name)

    def sql(self, statement: str, *, database: str = USER) -> str:
        """Run one statement and return its unaligned output."""
        options = ["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-U", USER, "-d", database]
        return self.run(
            [str(self.bin / "psql"), *self._connection_options(), *options, "-c", statement]
        ).strip()

    def _connection_options(self) -> list[str]:
        return ["-h", "127.0.0.1", "-p", str(self.port)]
