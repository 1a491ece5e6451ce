"""Count finished deliveries by final state. Constant defaults do not rewrite the table on PostgreSQL."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0025_recovered_deliveries"),
    ]

    operations = [
        AddField(
            model_name="statistic",
            name="cancelled",
            field=models.BigIntegerField(db_default=0),
        ),
        AddField(
            model_name="statistic",
            name="dead_lettered",
            field=models.BigIntegerField(db_default=0),
        ),
        AddField(
            model_name="statistic",
            name="exhausted",
            field=models.BigIntegerField(db_default=0),
        ),
        AddField(
            model_name="statistic",
            name="expired",
            field=models.BigIntegerField(db_default=0),
        ),
        AddField(
            model_name="statistic",
            name="failed_permanent",
            field=models.BigIntegerField(db_default=0),
        ),
        AddField(
            model_name="statistic",
            name="window_exceeded",
            field=models.BigIntegerField(db_default=0),
        ),
    ]
