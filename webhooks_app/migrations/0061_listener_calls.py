"""Create an empty table. This migration locks no existing table."""

from django.db import migrations, models

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0060_link_creators")]

    operations = [
        CreateModel(
            name="ListenerCall",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("listener", models.TextField()),
                ("event_id", models.CharField(max_length=64)),
                ("endpoint_count", models.IntegerField()),
                ("created_at", models.DateTimeField()),
            ],
            options={"default_permissions": ()},
        ),
        AddIndex(
            model_name="listenercall", index=models.Index(fields=["event_id"], name="webhooks_call_by_event")
        ),
    ]
