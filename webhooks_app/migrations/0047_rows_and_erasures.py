"""Record which row a model event is about and when an event was erased, and index the delayed events."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0046_pull_endpoints")]

    operations = [
        AddField(model_name="outboxentry", name="row_key", field=models.CharField(max_length=32, null=True)),
        AddField(model_name="event", name="row_key", field=models.CharField(max_length=32, null=True)),
        AddField(model_name="event", name="erased_at", field=models.DateTimeField(null=True)),
        AddField(model_name="job", name="superseded", field=models.IntegerField(db_default=0, default=0)),
        AddIndex(
            model_name="event",
            index=models.Index(
                condition=models.Q(("deliver_at__isnull", False)),
                fields=["deliver_at"],
                name="webhooks_event_delayed",
            ),
        ),
    ]
