"""Make PostgreSQL store outbox payloads out of line, so that setting `dispatched_at` does not copy them.

PostgreSQL compresses a row's values and moves them to the TOAST table only if the row exceeds about 2 kB, and
that threshold cannot be configured. A padding column brings every new row above it. The padding itself is
compressed to about 35 bytes. No query uses the column, so it is not part of the model.

To offset the cost for `emit()`, the migration also drops the indexes that Django creates for LIKE queries on
event IDs. The app runs no such queries.
"""

from django.db import migrations

from ._concurrently import RunDDL, briefly, routed_tables

TABLE = "webhooks_app_outboxentry"
LIKE_INDEXES = {TABLE: "event_id", "webhooks_app_event": "public_id"}


def add_padding(apps, schema_editor):
    """Add the column. Its default is set separately, so that existing rows get no value."""
    _alter_table(
        apps,
        schema_editor,
        'ADD COLUMN IF NOT EXISTS "toast_padding" text',
        """ALTER COLUMN "toast_padding" SET DEFAULT repeat(' ', 2000)""",
        "SET (toast_tuple_target = 512)",
    )


def remove_padding(apps, schema_editor):
    """Drop the column and restore the default row size."""
    _alter_table(apps, schema_editor, 'DROP COLUMN IF EXISTS "toast_padding"', "RESET (toast_tuple_target)")


def _alter_table(apps, schema_editor, *changes):
    def alter():
        for change in changes:
            schema_editor.execute(f"ALTER TABLE {TABLE} {change}")

    if schema_editor.connection.vendor == "postgresql" and TABLE in routed_tables(apps, schema_editor):
        briefly(schema_editor, [TABLE], alter)


def drop_like_indexes(apps, schema_editor):
    """Drop the indexes without blocking other sessions."""
    for name, _, _ in _find_like_indexes(apps, schema_editor):
        schema_editor.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")


def create_like_indexes(apps, schema_editor):
    """Restore the indexes. An invalid index left by an interrupted run is replaced."""
    drop_like_indexes(apps, schema_editor)
    for name, table, column in _find_like_indexes(apps, schema_editor):
        schema_editor.execute(f"CREATE INDEX CONCURRENTLY {name} ON {table} ({column} varchar_pattern_ops)")


def _find_like_indexes(apps, schema_editor):
    for table, column in LIKE_INDEXES.items():
        if schema_editor.connection.vendor == "postgresql" and table in routed_tables(apps, schema_editor):
            yield schema_editor._create_index_name(table, [column], suffix="_like"), table, column


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0036_rejected_record_name")]

    operations = [
        RunDDL(add_padding, remove_padding, elidable=False),
        RunDDL(drop_like_indexes, create_like_indexes, elidable=False),
    ]
