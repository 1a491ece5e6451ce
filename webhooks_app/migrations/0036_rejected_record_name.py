"""Change a model's display name. This migration runs no SQL."""

from django.db import migrations


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0035_channels_and_filters")]

    operations = [
        migrations.AlterModelOptions(name="refusedrecord", options={"verbose_name": "rejected record"})
    ]
