"""Let one index keep event IDs unique and find them by prefix. This migration rewrites no table.

On PostgreSQL, an index with `varchar_pattern_ops` also finds equal values, so a unique one replaces both. The
model still says `unique=True`, because changing that would make SQLite rebuild the table.
"""

from typing import Final

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from ._concurrently import RemoveIndex, RunDDL, briefly, routed_tables

TABLE: Final = "webhooks_app_event"
CONSTRAINT: Final = "webhooks_app_event_public_id_key"
INDEX: Final = "webhooks_event_id"
_IS_VALID: Final = "SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = to_regclass(%s)"
_HAS_CONSTRAINT: Final = "SELECT 1 FROM pg_constraint WHERE contype = 'u' AND conindid = to_regclass(%s)"
# An index stays if a project's foreign key to `public_id` depends on it.
_IS_REFERENCED: Final = "SELECT 1 FROM pg_constraint WHERE contype = 'f' AND conindid = to_regclass(%s)"


def _applies(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> bool:
    return schema_editor.connection.vendor == "postgresql" and TABLE in routed_tables(apps, schema_editor)


def _holds(schema_editor: BaseDatabaseSchemaEditor, query: str, index: str) -> bool:
    """Return whether a query about an index finds a row. `sqlmigrate` does not look at the database."""
    if schema_editor.collect_sql:
        return False
    with schema_editor.connection.cursor() as cursor:
        cursor.execute(query, [index])
        return cursor.fetchone() is not None


def _build_unique_index(schema_editor: BaseDatabaseSchemaEditor, name: str, column: str) -> None:
    """Build an index unless it exists. An invalid index left by an interrupted run is replaced."""
    if not _holds(schema_editor, _IS_VALID, name):
        schema_editor.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")
        schema_editor.execute(f"CREATE UNIQUE INDEX CONCURRENTLY {name} ON {TABLE} ({column})")


def _alter_table(schema_editor: BaseDatabaseSchemaEditor, change: str) -> None:
    briefly(schema_editor, [TABLE], lambda: schema_editor.execute(f"ALTER TABLE {TABLE} {change}"))


def replace_constraint(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if not _applies(apps, schema_editor):
        return
    _build_unique_index(schema_editor, INDEX, "public_id varchar_pattern_ops")
    if not _holds(schema_editor, _IS_REFERENCED, CONSTRAINT):
        _alter_table(schema_editor, f"DROP CONSTRAINT IF EXISTS {CONSTRAINT}")


def restore_constraint(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if not _applies(apps, schema_editor):
        return
    _build_unique_index(schema_editor, CONSTRAINT, "public_id")
    if not _holds(schema_editor, _HAS_CONSTRAINT, CONSTRAINT):
        _alter_table(schema_editor, f"ADD CONSTRAINT {CONSTRAINT} UNIQUE USING INDEX {CONSTRAINT}")
    if not _holds(schema_editor, _IS_REFERENCED, INDEX):
        schema_editor.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {INDEX}")


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0070_compressed_bodies")]

    operations = [
        RunDDL(replace_constraint, restore_constraint, elidable=False),
        RemoveIndex(model_name="event", name="webhooks_event_id_prefix"),
    ]
