"""Record which deliveries were batched together for object storage."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0023_topics")]

    operations = [
        AddField(
            model_name="delivery",
            name="batch",
            field=models.UUIDField(
                help_text="The lease that batched it for object storage. A batch is retried together.",
                null=True,
            ),
        ),
        AddIndex(
            model_name="delivery",
            index=models.Index(
                condition=models.Q(("batch__isnull", False), ("state", "pending")),
                fields=["endpoint", "batch"],
                name="webhooks_delivery_batch",
            ),
        ),
    ]
