"""Add an endpoint's external ID, metadata and encrypted URL."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0027_inbound_fingerprint"),
    ]

    operations = [
        AddField(
            model_name="endpoint",
            name="sealed_url",
            field=models.TextField(
                null=True,
                editable=False,
                help_text="The encrypted URL, if it is secret. `url` is then masked.",
            ),
        ),
        AddField(
            model_name="endpoint",
            name="external_id",
            field=models.CharField(
                max_length=256, null=True, blank=True, help_text="The webhook's ID in another system."
            ),
        ),
        AddField(
            model_name="endpoint",
            name="metadata",
            field=models.JSONField(
                null=True, blank=True, help_text="Key-value pairs for the owner's own use."
            ),
        ),
        AddIndex(
            model_name="endpoint",
            index=models.Index(
                fields=["external_id", "tenant_id"],
                name="webhooks_endpoint_external",
                condition=models.Q(external_id__isnull=False),
            ),
        ),
    ]
