"""Mark the payloads that pruning must return to. No table is rewritten on PostgreSQL."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0077_exact_erasures")]

    operations = [
        AddField(model_name="event", name="is_payload_overdue", field=models.BooleanField(null=True)),
        AddIndex(
            model_name="event",
            index=models.Index(
                condition=models.Q(("is_payload_overdue", True)), fields=["id"], name="webhooks_event_overdue"
            ),
        ),
    ]
