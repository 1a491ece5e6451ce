"""Add the time of an endpoint's last failed test or resend. This migration rewrites no table."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0065_offers")]

    operations = [
        AddField(
            model_name="endpointstate",
            name="test_failed_at",
            field=models.DateTimeField(
                help_text="When a test or resend last failed, unless a test has succeeded since.", null=True
            ),
        ),
    ]
