"""Empty databases for migration tests, each with its own alias."""

import contextlib
import secrets
from collections.abc import Iterator, Sequence
from typing import Any

import environ
import psycopg
from django.core.management import call_command
from django.db import connections
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

APP = "webhooks_app"
ALIAS = "migrating"
SQUASHED = "initial_squashed_0038"


class Database:
    """A database of one vendor, behind ALIAS."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._described: dict[Any, Any] = {}

    @property
    def connection(self) -> Any:
        """Django's connection of this thread."""
        return connections[ALIAS]

    def migrate(self, target: str | None = None) -> None:
        """Migrate to a migration of the app (None: all, "zero": none)."""
        call_command("migrate", APP, *([target] if target else []), database=ALIAS, verbosity=0)

    def list_applied(self) -> set[str]:
        """Return the names of the app's migrations that are recorded as applied."""
        return {name for app, name in MigrationRecorder(self.connection).applied_migrations() if app == APP}

    def walk(self, target: str | None) -> dict[str, Any]:
        """Migrate step by step (None: back to nothing). Return the schema after each migration."""
        found = {}

        def look(event: str, migration: Any = None, fake: bool = False) -> None:
            if event.endswith("apply_success") and migration.app_label == APP:
                found[migration.name] = self.schema()

        executor = MigrationExecutor(self.connection, look)
        executor.loader = MigrationLoader(self.connection, replace_migrations=False)
        executor.loader.graph.remove_replacement_node((APP, SQUASHED), [])
        executor.migrate([(APP, target)])
        return found

    def run(self, sql: str, params: Sequence[Any] | None = None) -> list[Any]:
        """Run a statement and return its rows, if it has any."""
        with self.connection.cursor() as cursor:
            cursor.execute(sql, params)
            return list(cursor.fetchall()) if cursor.description else []

    def schema(self) -> dict[str, Any]:
        """Return tables with their columns and constraints, which include the indexes."""
        found, own = {}, self.connection.introspection
        with self.connection.cursor() as cursor:
            for table in sorted(name for name in own.table_names(cursor) if name.startswith(APP)):
                found[table] = self._description(cursor, table)
        return found

    def _description(self, cursor: Any, table: str) -> Any:
        """Return columns and constraints. On SQLite, the result is cached by the table's SQL."""
        text = (table,)
        if self.connection.vendor == "sqlite":
            cursor.execute("SELECT name, sql FROM sqlite_master WHERE tbl_name = %s ORDER BY name", [table])
            text += tuple(cursor.fetchall())
            if text in self._described:
                return self._described[text]
        own = self.connection.introspection
        columns = own.get_table_description(cursor, table)
        self._described[text] = (
            sorted((c.name, str(c.type_code), c.null_ok, c.default) for c in columns),
            sorted(_plain(*each) for each in own.get_constraints(cursor, table).items()),
        )
        return self._described[text]


def _plain(name: str, constraint: dict[str, Any]) -> tuple[str, str]:
    kinds = ("columns", "primary_key", "unique", "check", "index")
    # Unnamed constraints are numbered on SQLite.
    return name.rstrip("0123456789_"), str([constraint[kind] for kind in kinds])


def migrations() -> list[str]:
    """Return the names of the app's migrations in their order, without the squashed migration."""
    return sorted(
        name for app, name in MigrationLoader(None).disk_migrations if app == APP and name != SQUASHED
    )


@contextlib.contextmanager
def reached(url: str, **options: Any) -> Iterator[Database]:
    """Point ALIAS to the database at `url`."""
    config = {**environ.Env.db_url_config(url), **options}
    connections.settings[ALIAS] = connections.configure_settings({"default": config})["default"]
    try:
        yield Database(url)
    finally:
        connections[ALIAS].close()
        del connections[ALIAS]
        del connections.settings[ALIAS]


@contextlib.contextmanager
def made(server_url: str, template: str = "template1") -> Iterator[str]:
    """Make a database on a PostgreSQL server and yield its URL. The default template is empty."""
    base, name = server_url.rpartition("/")[0], f"migrating_{secrets.token_hex(6)}"
    with psycopg.connect(f"{base}/postgres", autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE {template}")
        try:
            yield f"{base}/{name}"
        finally:
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
