"""A PostgreSQL server that is replaced behind one address, while its clients keep running."""

import contextlib
from typing import Self

from bench.processes import Relay
from scripts.servers.pgbouncer import PgBouncer
from scripts.servers.postgres import USER, Postgres
from scripts.servers.processes import ServerError, wait_until

SETTINGS = {"wal_level": "logical", "wal_writer_delay": "10ms", "wal_retrieve_retry_interval": "200ms"}
SESSIONS = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND datname LIKE 'e2e%'"
COPY_SEQUENCES = """
    SELECT format('SELECT setval(%L, %s);', sequencename, last_value)
    FROM pg_sequences
    WHERE last_value IS NOT NULL
"""


class ReplaceablePostgres:
    """A context manager that runs the servers. `url` leads to `primary` through a relay."""

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as self._stack:
            self.primary = self._stack.enter_context(Postgres(durable=False, settings=SETTINGS))
            self._relay = self._stack.enter_context(Relay(self.primary.port))
            self._pool_mode = ""
            self.url = f"postgres://{USER}@127.0.0.1:{self._relay.port}/{USER}"
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stack.close()

    def use_poolers(self, pool_mode: str) -> None:
        """Give this server and each later one its own PgBouncer."""
        self._pool_mode = pool_mode
        self.change_address(self.primary)

    def change_address(self, server: Postgres) -> None:
        """Lead new connections to a server. The open ones stay where they are."""
        self.primary = server
        if self._pool_mode:
            pooler = self._stack.enter_context(PgBouncer(server.url, pool_mode=self._pool_mode))
            self._relay.set_upstream(pooler.port)
        else:
            self._relay.set_upstream(server.port)

    def set_read_only(self, value: str) -> None:
        """Change the default of all sessions, including the open ones."""
        self.primary.sql(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        self.primary.sql("SELECT pg_reload_conf()")

    def make_logical_copy(self) -> Postgres:
        """Return a complete copy with its sequences, and leave the primary read-only."""
        old = self.primary
        new = self._stack.enter_context(Postgres(durable=False, settings=SETTINGS))
        names = old.sql("SELECT datname FROM pg_database WHERE datname ~ '^e2e_[0-9a-f]+$'").split()
        for name in names:
            schema = str(old.folder / "schema")
            old.run([str(old.bin / "pg_dump"), "--schema-only", "-Fc", "-f", schema, old.url_of(name)])
            new.run([str(new.bin / "pg_restore"), "-d", new.create_database(name), schema])
            old.sql("CREATE PUBLICATION everything FOR ALL TABLES", database=name)
            source = f"CONNECTION '{old.url_of(name)}' PUBLICATION everything"
            new.sql(f"CREATE SUBSCRIPTION {name} {source}", database=name)
            _wait_for_none(new, "FROM pg_subscription_rel WHERE srsubstate <> 'r'", name)
        self.set_read_only("on")
        since = old.sql("SELECT clock_timestamp()")
        _wait_for_none(old, f"{SESSIONS} AND (xact_start < '{since}' OR backend_xid IS NOT NULL)")
        position = old.sql("SELECT pg_current_wal_insert_lsn()")
        old.sql("CHECKPOINT")
        _wait_for_none(old, f"FROM pg_replication_slots WHERE confirmed_flush_lsn < '{position}'")
        for name in names:
            new.sql(old.sql(COPY_SEQUENCES, database=name), database=name)
            _unsubscribe(new, name)
        return new

    def detach_standby(self) -> Postgres:
        """Return a standby that lacks every later commit."""
        standby = Postgres(durable=False, settings={**SETTINGS, "primary_conninfo": ""})
        self._stack.callback(standby.close)
        standby.replicate_from(self.primary)
        standby.start()
        return standby

    def fail_over(self, standby: Postgres) -> None:
        """Kill the primary, and promote the standby."""
        self.primary.kill()
        if standby.sql("SELECT pg_promote()") != "t":
            raise ServerError(f"The standby was not promoted:\n{standby.tail()}")
        self.change_address(standby)


def _unsubscribe(server: Postgres, name: str) -> None:
    """Drop a subscription without writing to its publisher."""
    server.sql(f"ALTER SUBSCRIPTION {name} DISABLE", database=name)
    server.sql(f"ALTER SUBSCRIPTION {name} SET (slot_name = NONE)", database=name)
    server.sql(f"DROP SUBSCRIPTION {name}", database=name)


def _wait_for_none(server: Postgres, rows: str, database: str = USER) -> None:
    query = f"SELECT count(*) {rows}"
    if not wait_until(lambda: server.sql(query, database=database) == "0", seconds=60, every=0.2):
        raise ServerError(f"Rows remain: {query}\n{server.tail()}")
