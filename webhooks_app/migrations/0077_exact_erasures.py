"""Add the columns that make erasures and revocations exact. No table is rewritten on PostgreSQL."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0076_isolated_handlers")]

    operations = [
        AddField(model_name="outboxentry", name="owner_app", field=models.TextField(null=True)),
        AddField(model_name="event", name="owner_app", field=models.TextField(null=True)),
        AddField(model_name="apikey", name="creator_schema", field=models.TextField(blank=True, null=True)),
        AddField(model_name="job", name="selection", field=models.JSONField(null=True)),
    ]
