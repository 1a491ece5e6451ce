"""Add dead-letter endpoints, which receive permanently failed events."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0021_inbound_events")]

    operations = [
        AddField(
            model_name="endpoint",
            name="dead_letter_to",
            field=models.CharField(
                help_text="The webhook that receives this one's permanently failed events.",
                max_length=30,
                null=True,
            ),
        ),
        AddField(
            model_name="delivery",
            name="dead_letter",
            field=models.TextField(
                help_text="For a dead letter, where and why the original delivery failed, as JSON.", null=True
            ),
        ),
    ]
