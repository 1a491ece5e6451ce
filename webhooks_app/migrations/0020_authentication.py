"""Add client certificates, CA certificates and OAuth settings to endpoints."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0019_forged_tests")]

    operations = [
        AddField(
            model_name="endpoint",
            name="authentication",
            field=models.JSONField(
                help_text="Client certificate, CA certificates, OAuth or login. Secrets are encrypted.",
                null=True,
            ),
        ),
    ]
