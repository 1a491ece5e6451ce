"""Add the fingerprint that distinguishes inbound events with the same provider ID."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0026_final_state_counts"),
    ]

    operations = [
        AddField(
            model_name="inboundevent",
            name="fingerprint",
            field=models.CharField(max_length=32, null=True),
        ),
    ]
