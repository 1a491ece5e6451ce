"""Drop two columns that only the workers of 0.1.0 used. Migration 0008 removed them from the model."""

from django.db import migrations, models

from ._concurrently import RemoveField

FIELDS = {
    "starved": models.BooleanField(db_default=False, default=False),
    "woken_until": models.DateTimeField(null=True),
}


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0057_history_indexes")]

    operations = [
        # A schema editor can only drop a column that the model has, so the model briefly gets them back.
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.AddField("endpointstate", name, field) for name, field in FIELDS.items()
            ]
        ),
        RemoveField(model_name="endpointstate", name="starved"),
        RemoveField(model_name="endpointstate", name="woken_until"),
    ]
