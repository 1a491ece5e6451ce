"""Create the outbox tables in MySQL and MariaDB when `migrate` runs.

A migration cannot do this. Django records the app's migrations as applied in a MySQL database even though the
router skips them, so they would not run again when a project adds that database to OUTBOX_DATABASES.
"""

from typing import Any

from django.db import connections
from django.db.models import Model

from ... import conf
from ...models import OutboxEntry, OwnerSequence

_KEYS: dict[type[Model], tuple[str, ...]] = {
    OutboxEntry: (
        # A duplicate in the primary key locks only that row. In any other unique index, it also locks a gap,
        # so transactions that emit the same event ID would deadlock or block unrelated events.
        "PRIMARY KEY (event_id)",
        "UNIQUE KEY webhooks_outbox_id (id)",
        # MySQL has no partial indexes. The pending entries are the range in which both times are NULL.
        "KEY webhooks_outbox_by_tenant (dispatched_at, set_aside_at, tenant_id, id)",
        "KEY webhooks_outbox_set_aside (set_aside_at, id)",
    ),
    OwnerSequence: ("PRIMARY KEY (tenant_id, kind, owner_id)",),
}
MODELS = tuple(_KEYS)
_DEFAULTS = {"recorded_at": "DEFAULT (UTC_TIMESTAMP(6))"}


def is_outbox(alias: str) -> bool:
    """Return whether the database is a MySQL or MariaDB database in OUTBOX_DATABASES."""
    return connections[alias].vendor == "mysql" and alias in conf.load()[0].OUTBOX_DATABASES


def get_collation(connection: Any) -> str:
    """Return the collation that compares text exactly. `utf8mb4_bin` would ignore trailing spaces."""
    return "utf8mb4_nopad_bin" if connection.mysql_is_mariadb else "utf8mb4_0900_bin"


def create_tables(*, using: str, **_: Any) -> None:
    """Create the tables and columns that are missing. This is a receiver of the `pre_migrate` signal."""
    if not is_outbox(using):
        return
    connection = connections[using]
    with connection.cursor() as cursor:
        tables = connection.introspection.table_names(cursor)
        for model, keys in _KEYS.items():
            table = model._meta.db_table
            columns = _define_columns(connection, model)
            if table not in tables:
                cursor.execute(
                    f"""
                    CREATE TABLE IF NOT EXISTS {table} ({", ".join([*columns.values(), *keys])})
                    ENGINE = InnoDB
                    ROW_FORMAT = DYNAMIC
                    CHARACTER SET utf8mb4 COLLATE {get_collation(connection)}
                    """
                )
            existing = {row.name for row in connection.introspection.get_table_description(cursor, table)}
            for name, definition in columns.items():
                if name not in existing:
                    cursor.execute(f"ALTER TABLE {table} ADD COLUMN {definition}")


def _define_columns(connection: Any, model: type[Model]) -> dict[str, str]:
    return {
        field.attname: f"`{field.column}` {field.db_type(connection)} "
        f"{'NULL' if field.null else 'NOT NULL'} {_DEFAULTS.get(field.name, '')}"
        for field in model._meta.concrete_fields
    }
