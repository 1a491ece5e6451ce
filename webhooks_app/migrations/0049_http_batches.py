"""Add nullable columns for sending several events per request, and an index of the attempts in batches."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0048_repair_jobs")]

    operations = [
        AddField(model_name="endpoint", name="batch", field=models.JSONField(blank=True, null=True)),
        AddField(model_name="attempt", name="batch_id", field=models.UUIDField(null=True)),
        AddField(model_name="attempt", name="batch_size", field=models.SmallIntegerField(null=True)),
        AddField(model_name="attempt", name="batch_position", field=models.SmallIntegerField(null=True)),
        AddIndex(
            model_name="attempt",
            index=models.Index(
                condition=models.Q(("batch_id__isnull", False)),
                fields=["batch_id"],
                name="webhooks_attempt_batch",
            ),
        ),
    ]
