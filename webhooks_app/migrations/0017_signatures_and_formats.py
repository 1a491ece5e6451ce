"""Add support for multiple signature schemes, public keys and payload formats."""

from django.db import migrations, models

from ._concurrently import AddField, UnlimitText


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0016_jobs_by_owner")]

    operations = [
        AddField(
            model_name="endpoint",
            name="formats",
            field=models.JSONField(
                editable=False,
                help_text="Payload formats with their start times, newest first. Null means the default envelope.",
                null=True,
            ),
        ),
        AddField(
            model_name="endpointsecret",
            name="public_key",
            field=models.CharField(max_length=200, null=True),
        ),
        UnlimitText(
            model_name="endpointsecret",
            name="scheme",
            field=models.TextField(default="v1"),
        ),
        UnlimitText(
            model_name="attempt",
            name="signature",
            field=models.TextField(default=""),
        ),
    ]
