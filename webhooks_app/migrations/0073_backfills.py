"""Add the columns of backfills. No table is rewritten on PostgreSQL."""

from django.db import migrations, models

from ._concurrently import AddField


def delete_backfill_jobs(apps, schema_editor):
    """The previous release cannot run or show them."""
    jobs = apps.get_model("webhooks_app", "Job").objects.using(schema_editor.connection.alias)
    jobs.filter(kind="backfill").delete()


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0072_row_locks")]

    operations = [
        AddField(model_name="event", name="backfill_endpoint_id", field=models.BigIntegerField(null=True)),
        AddField(model_name="job", name="failed", field=models.IntegerField(db_default=0, default=0)),
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.AlterField(
                    model_name="job",
                    name="kind",
                    field=models.CharField(
                        choices=[
                            ("recover", "Recover"),
                            ("bulk_retry", "Bulk Retry"),
                            ("erase", "Erase"),
                            ("hasten", "Hasten"),
                            ("broadcast", "Broadcast"),
                            ("withdraw", "Withdraw"),
                            ("recover_all", "Recover All"),
                            ("backfill", "Backfill"),
                        ],
                        max_length=16,
                    ),
                )
            ]
        ),
        migrations.RunPython(migrations.RunPython.noop, delete_backfill_jobs, hints={"model_name": "job"}),
    ]
