"""Add channels to events and endpoints, and payload filters to endpoints."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0034_latency_and_trace_ids")]

    operations = [
        AddField(
            model_name="outboxentry",
            name="channels",
            field=models.TextField(help_text="Separated by commas.", null=True),
        ),
        AddField(
            model_name="event",
            name="channels",
            field=models.TextField(help_text="Separated by commas.", null=True),
        ),
        AddField(model_name="endpoint", name="channels", field=models.JSONField(blank=True, null=True)),
        AddField(model_name="endpoint", name="filter", field=models.JSONField(blank=True, null=True)),
    ]
