"""Index subjects and owner IDs for searches, and store a summary of each attempt's request."""

from django.db import migrations, models

from webhooks_app.models.search_key import SearchKey

from ._concurrently import AddField, AddIndex, RemoveIndex, RunDDL, routed_tables

TABLE = "webhooks_app_event"
COLUMNS = ("subject", "owner_id")
KEY_SQL = """lower(COALESCE(NULLIF(ltrim({0}, translate({0}, '0123456789', '')), ''), {0})) COLLATE "C" """


def create_statistics(apps, schema_editor):
    """PostgreSQL's planner ignores the statistics of a partial index, so the keys need their own."""
    if schema_editor.connection.vendor == "postgresql" and TABLE in routed_tables(apps, schema_editor):
        for column in COLUMNS:
            key = KEY_SQL.format(column)
            schema_editor.execute(f"CREATE STATISTICS IF NOT EXISTS {TABLE}_{column} ON ({key}) FROM {TABLE}")
        # Statistics of an empty table would cause sequential scans while it fills.
        schema_editor.execute(
            f"DO $$ BEGIN IF EXISTS (SELECT 1 FROM {TABLE}) THEN ANALYZE {TABLE}; END IF; END $$"
        )


def drop_statistics(apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql" and TABLE in routed_tables(apps, schema_editor):
        for column in COLUMNS:
            schema_editor.execute(f"DROP STATISTICS IF EXISTS {TABLE}_{column}")


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0030_aws_external_ids")]

    operations = [
        AddField(
            model_name="attempt",
            name="request_summary",
            field=models.TextField(
                help_text="The signed timestamp, the method and the names of the custom headers.", null=True
            ),
        ),
        AddIndex(
            model_name="event",
            index=models.Index(
                SearchKey("subject"),
                models.F("tenant_id"),
                condition=models.Q(subject__isnull=False),
                name="webhooks_event_subject_key",
            ),
        ),
        AddIndex(
            model_name="event",
            index=models.Index(
                SearchKey("owner_id"),
                models.F("tenant_id"),
                condition=models.Q(owner_id__isnull=False),
                name="webhooks_event_owner_key",
            ),
        ),
        RunDDL(create_statistics, drop_statistics),
        RemoveIndex(model_name="event", name="webhooks_event_by_subject"),
    ]
