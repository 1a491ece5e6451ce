"""Add the columns of an event's context. No table is rewritten on PostgreSQL."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0074_unsubscribing")]

    operations = [
        AddField(model_name="outboxentry", name="context", field=models.TextField(null=True)),
        AddField(model_name="event", name="actor_key", field=models.CharField(max_length=32, null=True)),
    ]
