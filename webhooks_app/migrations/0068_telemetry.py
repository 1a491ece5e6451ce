"""Add columns for trace contexts and the attempts' total duration.

PostgreSQL rewrites no table. SQLite rebuilds the table of statistics.
"""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0067_erasure_by_person")]

    operations = [
        AddField(model_name="outboxentry", name="tracestate", field=models.TextField(null=True)),
        AddField(
            model_name="inboundevent", name="traceparent", field=models.CharField(max_length=64, null=True)
        ),
        AddField(model_name="inboundevent", name="tracestate", field=models.TextField(null=True)),
        AddField(model_name="statistic", name="duration_sum_ms", field=models.BigIntegerField(db_default=0)),
    ]
