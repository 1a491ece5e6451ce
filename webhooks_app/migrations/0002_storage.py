"""Tune the fill factor and autovacuum settings of frequently updated PostgreSQL tables."""

from django.db import migrations

from ._concurrently import RunDDL, routed_tables

SETTINGS = {
    "webhooks_app_endpointstate": "fillfactor = 40",
    "webhooks_app_ownersequence": "fillfactor = 50",
    "webhooks_app_delivery": "fillfactor = 85, autovacuum_vacuum_scale_factor = 0.02",
    "webhooks_app_outboxentry": "fillfactor = 85, autovacuum_vacuum_scale_factor = 0.02",
}


def tune(apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql":
        for table, parameters in SETTINGS.items():
            if table in routed_tables(apps, schema_editor):
                schema_editor.execute(f"ALTER TABLE {table} SET ({parameters})")


class Migration(migrations.Migration):
    dependencies = [("webhooks_app", "0001_initial")]

    operations = [RunDDL(tune, migrations.RunPython.noop, elidable=False)]
