"""Add a nullable column that distinguishes a slow receiver from one with a long queue."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0050_stored_previews")]

    operations = [
        AddField(
            model_name="endpointstate",
            name="idle_latency_ms",
            field=models.PositiveIntegerField(
                help_text="Moving average of the response time while no other request is open.", null=True
            ),
        ),
    ]
