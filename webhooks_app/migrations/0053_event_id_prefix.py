"""Index event IDs for searches by prefix. On PostgreSQL, the unique index serves these only in the locale `C`."""

from django.db import migrations, models

from ._concurrently import AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0052_tenant_rates")]

    operations = [
        AddIndex(
            model_name="event",
            index=models.Index(
                fields=["public_id"], name="webhooks_event_id_prefix", opclasses=["varchar_pattern_ops"]
            ),
        ),
    ]
