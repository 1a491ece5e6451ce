"""Add the job kinds `withdraw` and `recover_all`. The database schema does not change."""

from django.db import migrations, models


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0047_rows_and_erasures")]

    operations = [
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
                ],
                max_length=16,
            ),
        ),
    ]
