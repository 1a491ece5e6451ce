"""Store the trace context of each event."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0013_alerts")]

    operations = [
        AddField(
            model_name="outboxentry",
            name="traceparent",
            field=models.CharField(
                help_text="The span that emitted it (W3C Trace Context), while TRACING is on.",
                max_length=64,
                null=True,
            ),
        ),
    ]
