"""Create an empty table. This migration locks no existing table."""

from django.db import migrations, models

from ._concurrently import CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0040_past_downtimes")]

    operations = [
        CreateModel(
            name="DeferredPoll",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("endpoint_id", models.BigIntegerField()),
                ("due_at", models.DateTimeField()),
            ],
            options={"default_permissions": ()},
        ),
    ]
