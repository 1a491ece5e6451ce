"""Index subjects and owner IDs for searches, and store a summary of each attempt's request."""

from django.db import migrations, models

from webhooks_app.models.search_key import SearchKey

from ._concurrently import AddField, AddIndex, RemoveIndex, RunDDL, routed_tables


def analyze_events(apps, schema_editor):
    """PostgreSQL has no statistics for an indexed expression until the table is analyzed."""
    table = "webhooks_app_event"
    if schema_editor.connection.vendor == "postgresql" and table in routed_tables(apps, schema_editor):
        # Statistics of an empty table would cause sequential scans while it fills.
        schema_editor.execute(
            f"DO $$ BEGIN IF EXISTS (SELECT 1 FROM {table}) THEN ANALYZE {table}; END IF; END $$"
        )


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
        RunDDL(analyze_events, migrations.RunPython.noop),
        RemoveIndex(model_name="event", name="webhooks_event_by_subject"),
    ]
