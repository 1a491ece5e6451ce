"""Doctor checks for an outbox in MySQL or MariaDB."""

from collections.abc import Iterator
from typing import Any

from ...db.mysql.schema import MODELS, get_collation
from .finding import Finding, failed, ok, warning

_READ_SETTINGS = """
    SHOW VARIABLES
    WHERE Variable_name IN (
        'read_only',
        'innodb_flush_log_at_trx_commit',
        'log_bin',
        'binlog_format',
        'character_set_connection'
    )
"""
_READ_COLLATIONS = """
    SELECT column_name, collation_name
    FROM information_schema.columns
    WHERE table_schema = DATABASE()
        AND table_name = %(table)s
"""


def inspect_mysql(subject: str, connection: Any) -> Iterator[Finding]:
    """Check the server's settings and the outbox tables."""
    server = f"{connection.display_name} {'.'.join(map(str, connection.mysql_version))}"
    yield ok(subject, f"{server}, reachable")
    with connection.cursor() as cursor:
        cursor.execute(_READ_SETTINGS)
        yield from _check_settings(subject, dict(cursor.fetchall()))
        yield _check_tables(subject, connection, cursor)


def _check_settings(subject: str, settings: dict[str, str]) -> Iterator[Finding]:
    if settings["read_only"] != "OFF":
        yield failed(subject, "is read-only", "Point the alias at the primary server.")
    if (charset := settings["character_set_connection"]) != "utf8mb4":
        fix = 'Set OPTIONS["charset"] = "utf8mb4".'
        yield failed(subject, f"the connection uses {charset}, which cannot represent every ID", fix)
    if settings["log_bin"] == "ON" and settings.get("binlog_format") == "STATEMENT":
        fix = "Set binlog_format to ROW or MIXED."
        yield failed(subject, "binlog_format is STATEMENT, so workers cannot update the outbox", fix)
    if settings["innodb_flush_log_at_trx_commit"] in ("0", "2"):
        message = "commits do not wait for the disk, so a crash can undo a change whose event was sent"
        yield warning(subject, message, "Set innodb_flush_log_at_trx_commit to 1.")


def _check_tables(subject: str, connection: Any, cursor: Any) -> Finding:
    collation = get_collation(connection)
    for model in MODELS:
        table = model._meta.db_table
        cursor.execute(_READ_COLLATIONS, {"table": table})
        collations = dict(cursor.fetchall())
        if any(field.column not in collations for field in model._meta.concrete_fields):
            fix = f"Run: manage.py migrate --database {connection.alias}"
            return failed(subject, f"{table} is missing or out of date", fix)
        if set(collations.values()) - {None, collation}:
            fix = f"Run: ALTER TABLE {table} CONVERT TO CHARACTER SET utf8mb4 COLLATE {collation}"
            return failed(subject, f"{table} has a collation that can treat different IDs as equal", fix)
        if connection.introspection.get_storage_engine(cursor, table) != "InnoDB":
            fix = f"Run: ALTER TABLE {table} ENGINE = InnoDB"
            return failed(subject, f"{table} does not use InnoDB, so events cannot be rolled back", fix)
    return ok(subject, "the outbox tables are up to date")
