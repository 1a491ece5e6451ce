"""Add timestamps for successful tests and muted failures, and an index for replay copies."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0014_traceparent")]

    operations = [
        AddField(
            model_name="endpointstate",
            name="tested_at",
            field=models.DateTimeField(help_text="When the last successful test started.", null=True),
        ),
        AddField(
            model_name="endpointstate",
            name="ignored_at",
            field=models.DateTimeField(
                help_text="Failures that started before this time are not reported.", null=True
            ),
        ),
        AddIndex(
            model_name="event",
            index=models.Index(
                condition=models.Q(("replay_of__isnull", False)),
                fields=["replay_of"],
                name="webhooks_event_copies",
            ),
        ),
    ]
