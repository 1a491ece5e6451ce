"""Store delivery latencies and the trace IDs of attempts."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0033_pin_snapshot_versions"),
    ]

    operations = [
        AddField(
            model_name="attempt",
            name="trace_id",
            field=models.CharField(max_length=32, null=True, verbose_name="trace ID"),
        ),
        AddField(
            model_name="statistic",
            name="latency_count",
            field=models.BigIntegerField(null=True),
        ),
        AddField(
            model_name="statistic",
            name="latency_sum_ms",
            field=models.BigIntegerField(null=True),
        ),
    ]
