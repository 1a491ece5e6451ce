"""Add a nullable column for the size of an event's body."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0055_min_in_flight")]

    operations = [
        AddField(model_name="event", name="body_bytes", field=models.IntegerField(null=True)),
    ]
