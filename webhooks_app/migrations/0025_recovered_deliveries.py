"""Record which deliveries failed permanently before they were recovered."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0024_batches")]

    operations = [
        AddField(
            model_name="delivery",
            name="previously_failed_at",
            field=models.DateTimeField(
                help_text="When it failed permanently, set once it is replayed or resent successfully.",
                null=True,
            ),
        ),
        AddIndex(
            model_name="delivery",
            index=models.Index(
                condition=models.Q(("previously_failed_at__isnull", False)),
                fields=["first_delivered_at"],
                name="webhooks_delivery_recovered",
            ),
        ),
    ]
