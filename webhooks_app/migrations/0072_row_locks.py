"""Add the locks of connected rows, and an index that finds a row's last event. No table is rewritten."""

from django.db import migrations, models

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0071_one_event_id_index")]

    operations = [
        CreateModel(
            name="RowLock",
            fields=[
                ("key", models.BigIntegerField(primary_key=True, serialize=False)),
                ("transaction_id", models.BigIntegerField()),
            ],
        ),
        AddIndex(
            model_name="outboxentry",
            index=models.Index(
                condition=models.Q(("row_key__gt", "")),
                fields=["row_key", "id"],
                name="webhooks_outbox_by_row",
            ),
        ),
    ]
