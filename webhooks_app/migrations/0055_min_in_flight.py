"""Add a nullable column for the concurrency that a receiver is known to handle."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0054_outbox_by_transaction")]

    operations = [
        AddField(
            model_name="endpoint",
            name="min_in_flight",
            field=models.PositiveSmallIntegerField(blank=True, null=True),
        ),
    ]
