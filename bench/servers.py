"""The servers that all benchmarks in a run share."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass

from bench.processes import Receiver
from scripts.services import Postgres, Redis

PACKAGES = ("postgresql", "redis-server")
TEMPLATE = "bench_template"


@dataclass(frozen=True, slots=True)
class Servers:
    """The servers that stay up for the whole run."""

    postgres: Postgres
    redis: Redis
    receiver: Receiver

    def copy_database(self, template: str, name: str) -> str:
        """Copy the database `template`, which must have no open connections, and return the copy's URL."""
        self._admin(f"CREATE DATABASE {name} TEMPLATE {template} STRATEGY file_copy")
        return self.postgres.url_of(name)

    def drop_database(self, name: str) -> None:
        """Drop a database, even if it has open connections."""
        self._admin(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")

    def checkpoint(self) -> None:
        """Flush pending writes so that they do not affect the next benchmark."""
        self._admin("CHECKPOINT")

    def _admin(self, statement: str) -> None:
        self.postgres.sql(statement, database="postgres")


@contextlib.contextmanager
def start_servers() -> Iterator[Servers]:
    """Start the servers, set up Django and create the empty template database."""
    # JIT is on by default in PostgreSQL, and can make a query with a high estimated cost much slower.
    settings = {"shared_buffers": "512MB", "max_wal_size": "4GB", "jit": "on"}
    # Only the sessions that ask for it have their statements timed.
    settings |= {"shared_preload_libraries": "pg_stat_statements", "pg_stat_statements.track": "none"}
    postgres = Postgres(settings=settings)
    with postgres, Redis() as redis, Receiver() as receiver:
        servers = Servers(postgres, redis, receiver)
        os.environ |= {
            "DJANGO_SETTINGS_MODULE": "bench.settings",
            "BENCH_DATABASE_URL": postgres.create_database(TEMPLATE),
            "BENCH_BROKER_URL": redis.url,
            "BENCH_PORTS": f"{receiver.port},{receiver.tls_port}",
            "BENCH_CA": str(receiver.ca),
        }
        _set_up()
        yield servers


def _set_up() -> None:
    import django
    from django.core.management import call_command
    from django.db import connections

    django.setup()
    from bench import celeryapp  # noqa: F401

    call_command("migrate", run_syncdb=True, verbosity=0)
    connections.close_all()
