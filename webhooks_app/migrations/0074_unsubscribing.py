"""Record when a subscription was narrowed, and when an owner was emailed. No table is rewritten."""

from django.db import migrations, models

from ._concurrently import AddField


def delete_unsubscribe_jobs(apps, schema_editor):
    """The previous release cannot run or show them."""
    jobs = apps.get_model("webhooks_app", "Job").objects.using(schema_editor.connection.alias)
    jobs.filter(kind="unsubscribe").delete()


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0073_backfills")]

    operations = [
        AddField(model_name="endpointstate", name="narrowed_at", field=models.DateTimeField(null=True)),
        AddField(model_name="incident", name="emailed_at", field=models.DateTimeField(null=True)),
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
                            ("unsubscribe", "Unsubscribe"),
                        ],
                        max_length=16,
                    ),
                )
            ]
        ),
        migrations.RunPython(migrations.RunPython.noop, delete_unsubscribe_jobs, hints={"model_name": "job"}),
    ]
