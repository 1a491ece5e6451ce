"""Index the number at the end of subjects and owner IDs."""

from django.db import migrations, models
from django.db.models.lookups import IsNull

from webhooks_app.models.search_key import NumberSuffix

from ._concurrently import AddIndex, RunDDL, routed_tables

TABLE = "webhooks_app_event"
INDEXES = {"subject": "webhooks_event_subject_suffix", "owner_id": "webhooks_event_owner_suffix"}


def create_statistics(apps, schema_editor):
    """PostgreSQL's planner ignores the statistics of a partial index, so the keys need their own."""
    if schema_editor.connection.vendor == "postgresql" and TABLE in routed_tables(apps, schema_editor):
        for column, name in INDEXES.items():
            key = NumberSuffix.build_sql(column, "postgresql")
            schema_editor.execute(f"CREATE STATISTICS IF NOT EXISTS {name} ON ({key}) FROM {TABLE}")
        # Statistics of an empty table would cause sequential scans while it fills.
        schema_editor.execute(
            f"DO $$ BEGIN IF EXISTS (SELECT 1 FROM {TABLE}) THEN ANALYZE {TABLE}; END IF; END $$"
        )


def drop_statistics(apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql" and TABLE in routed_tables(apps, schema_editor):
        for name in INDEXES.values():
            schema_editor.execute(f"DROP STATISTICS IF EXISTS {name}")


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0037_outbox_toast")]

    operations = [
        *(
            AddIndex(
                model_name="event",
                index=models.Index(
                    NumberSuffix(column),
                    models.F("tenant_id"),
                    condition=models.Q(IsNull(NumberSuffix(column), False)),
                    name=name,
                ),
            )
            for column, name in INDEXES.items()
        ),
        RunDDL(create_statistics, drop_statistics),
    ]
