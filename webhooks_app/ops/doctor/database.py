"""Doctor checks for database connections, versions, options, migrations, sequences and clocks."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from django.apps import apps
from django.db import connections, router
from django.db.migrations.executor import MigrationExecutor
from django.utils import timezone

from ...conf import current
from ...db import transactions
from ...db.key_sequences import find_highest_key, read_sequence
from ...db.optional_queries import fetch_optional_value
from ...db.rejected_writes import READ_ONLY, find_rejection, is_read_only
from ...models import OutboxEntry
from .finding import Finding, failed, ok, warning
from .mysql import inspect_mysql

APP_LABEL = "webhooks_app"
CLOCK_SKEW_WARNING_THRESHOLD = timedelta(seconds=2)
# Standard Webhooks receivers reject timestamps that are off by more than five minutes. The check fails well
# before the clocks are that far apart.
CLOCK_SKEW_FAILURE_THRESHOLD = timedelta(seconds=60)

REJECTED_WRITES_FIX = (
    "Free up disk space, and make the database writable. The workers then continue without a restart."
)


def check_databases() -> Iterator[Finding]:
    """Connect to each database and check its version, options and migrations."""
    for alias in current().database_aliases:
        subject = f"database {alias}"
        connection = connections[alias]
        try:
            connection.ensure_connection()
        except Exception as error:  # Exception types differ between drivers.
            message = f"cannot be reached ({type(error).__name__})"
            yield failed(subject, message, f'Start the database, or correct DATABASES["{alias}"].')
            continue
        if connection.vendor == "mysql" and alias != current().DATABASE:
            yield from inspect_mysql(subject, connection)
            continue
        yield from _INSPECTOR_BY_VENDOR.get(connection.vendor, _report_unsupported)(subject, connection)
        yield _check_migrations(subject, connection)


def check_writes() -> Iterator[Finding]:
    """Fail if the delivery database is not read-only, but has rejected a worker's write."""
    if (name := find_rejection()) not in (None, READ_ONLY):
        yield failed(f"database {current().DATABASE}", f"rejects writes ({name})", REJECTED_WRITES_FIX)


def check_sequences() -> Iterator[Finding]:
    """Fail if new rows would get primary keys that are in use, as after a copy without the sequences."""
    settings = current()
    models = [model for model in apps.get_app_config(APP_LABEL).get_models() if model._meta.auto_field]
    for alias in settings.database_aliases:
        for model in models if alias == settings.DATABASE else [OutboxEntry]:
            # The sequence is read last, so that a concurrent insert cannot make it appear to be behind.
            highest_key = find_highest_key(alias, model)
            sequence = read_sequence(alias, model)
            if sequence is None and connections[alias].vendor == "postgresql":
                # The app works without this privilege, so it is no reason for a warning.
                yield ok(f"database {alias}", "the sequences were not checked: this user may not read them")
                break
            if sequence is not None and sequence.last_key < highest_key:
                message = f"the sequence {sequence.name} is behind the keys in use"
                fix = f"Run in this database: {' '.join(sequence.build_statements(highest_key))}"
                yield failed(f"database {alias}", message, fix)


def _report_unsupported(subject: str, connection: Any) -> Iterator[Finding]:
    yield failed(
        subject,
        f"{connection.vendor} is not supported",
        "Use PostgreSQL or SQLite.",
    )


def _inspect_postgresql(subject: str, connection: Any) -> Iterator[Finding]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('transaction_isolation')")
        (isolation,) = cursor.fetchone()
    is_replica = bool(
        fetch_optional_value(connection, "SELECT pg_is_in_recovery()", purpose="detect a replica")
    )
    yield from check_postgresql(subject, divmod(connection.pg_version, 10_000), isolation, replica=is_replica)
    if not is_replica and is_read_only(connection.alias):
        fix = f"{REJECTED_WRITES_FIX} Check default_transaction_read_only for the database and the role."
        yield failed(subject, "rejects writes, because it is read-only", fix)


def check_postgresql(
    subject: str, version: tuple[int, int], isolation: str, *, replica: bool
) -> Iterator[Finding]:
    """Check a PostgreSQL server's isolation level and replica status."""
    yield ok(subject, f"PostgreSQL {version[0]}.{version[1]}, reachable")
    if replica:
        yield failed(subject, "is a read-only replica", "Point the alias at the primary server.")
    if isolation == "read committed":
        yield ok(subject, "isolation is read committed")
    else:
        fix = "Remove isolation_level from OPTIONS. Workers use row locks and do not need it."
        yield warning(
            subject, f"isolation is {isolation}, so concurrent transactions fail and must be retried", fix
        )


def _inspect_sqlite(subject: str, connection: Any) -> Iterator[Finding]:
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA journal_mode")
        (journal_mode,) = cursor.fetchone()
    version = connection.Database.sqlite_version_info
    yield from check_sqlite(subject, version, journal_mode, str(connection.transaction_mode))


def check_sqlite(subject: str, version: tuple[int, ...], journal: str, mode: str) -> Iterator[Finding]:
    """Check SQLite's journal mode and transaction mode."""
    version_text = ".".join(map(str, version))
    yield ok(subject, f"SQLite {version_text}, reachable; suitable for a single machine only")
    if journal not in ("wal", "memory"):
        fix = 'Set OPTIONS["init_command"] = "PRAGMA journal_mode=WAL;".'
        yield warning(subject, f"journal mode is {journal}: readers and writers block each other", fix)
    if mode.upper() not in ("IMMEDIATE", "EXCLUSIVE"):
        fix = 'Set OPTIONS["transaction_mode"] = "IMMEDIATE".'
        yield warning(subject, "transaction mode is DEFERRED, so concurrent writes can fail", fix)


_INSPECTOR_BY_VENDOR = {"postgresql": _inspect_postgresql, "sqlite": _inspect_sqlite}


def _check_migrations(subject: str, connection: Any) -> Finding:
    executor = MigrationExecutor(connection)
    targets = [node for node in executor.loader.graph.leaf_nodes() if node[0] == APP_LABEL]
    plan = executor.migration_plan(targets)
    missing_migrations = [migration.name for migration, _ in plan if migration.app_label == APP_LABEL]
    if missing_migrations:
        fix = f"Run: manage.py migrate --database {connection.alias}"
        return failed(subject, f"migrations are missing: {', '.join(missing_migrations)}", fix)
    missing_tables = _find_missing_tables(connection)
    if missing_tables:
        fix = "The migrations are recorded as applied. Restore the tables from a backup."
        return failed(subject, f"tables are missing: {', '.join(missing_tables)}", fix)
    return ok(subject, "all migrations are applied")


def _find_missing_tables(connection: Any) -> list[str]:
    models = router.get_migratable_models(apps.get_app_config(APP_LABEL), connection.alias)
    return sorted({model._meta.db_table for model in models} - set(connection.introspection.table_names()))


def check_clock() -> Iterator[Finding]:
    """Compare this machine's clock with the database clock, which is used for scheduling and signing."""
    before = timezone.now()
    database_now = transactions.db_now()
    after = timezone.now()
    # The clocks agree if the database time is between the two local readings.
    difference = max(before - database_now, database_now - after, timedelta(0))
    message = f"the database and system clocks differ by {difference.total_seconds():.1f} s"
    fix = "Synchronize both clocks with NTP. Receivers reject timestamps that are five minutes off."
    if difference > CLOCK_SKEW_FAILURE_THRESHOLD:
        yield failed("clock", message, fix)
    elif difference > CLOCK_SKEW_WARNING_THRESHOLD:
        yield warning("clock", message, fix)
    else:
        yield ok("clock", message)
