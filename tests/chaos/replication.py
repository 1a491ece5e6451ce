"""A PostgreSQL primary with a synchronous standby, behind one address."""

import contextlib
import os
import signal
import time
from typing import Self

from bench.processes import Relay
from scripts.servers.postgres import USER, Postgres
from scripts.servers.processes import ServerError, wait_until

SETTINGS = {"wal_keep_size": "1GB", "wal_retrieve_retry_interval": "200ms"}
PARTITION_SECONDS = 0.5
WAL_SENDER = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'sync'"


class ReplicatedPostgres:
    """A context manager that runs both servers. `url` leads to the current primary through a relay."""

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as self._stack:
            self.primary = self._stack.enter_context(Postgres(settings=SETTINGS))
            # Each standby inherits this setting with its base backup.
            self.primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
            self.primary.sql("SELECT pg_reload_conf()")
            self._add_standby()
            self._relay = self._stack.enter_context(Relay(self.primary.port))
            self.url = f"postgres://{USER}@127.0.0.1:{self._relay.port}/{USER}"
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stack.close()

    def promote_standby(self) -> None:
        """Kill the primary, promote the standby, and give the new primary its own standby.

        Replication stops shortly before the primary dies, so the latest asynchronous commits are lost.
        """
        os.kill(self._wait_for_replication(), signal.SIGSTOP)
        time.sleep(PARTITION_SECONDS)
        self.primary.kill()
        self.primary.close()
        self.primary = self._standby
        if self.primary.sql("SELECT pg_promote()") != "t":
            raise ServerError(f"The standby was not promoted:\n{self.primary.tail()}")
        self._relay.set_upstream(self.primary.port)
        self._add_standby()

    def _add_standby(self) -> None:
        self._standby = Postgres(settings=SETTINGS)
        self._stack.callback(self._standby.close)
        self._standby.replicate_from(self.primary)
        self._standby.start()
        self._wait_for_replication()

    def _wait_for_replication(self) -> int:
        """Wait until the standby is synchronous, and return the process ID of the primary's WAL sender."""
        if not wait_until(lambda: bool(self.primary.sql(WAL_SENDER)), seconds=60, every=0.2):
            raise ServerError(f"The standby did not become synchronous:\n{self._standby.tail()}")
        return int(self.primary.sql(WAL_SENDER))
