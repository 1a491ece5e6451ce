"""Create an empty table. This migration locks no existing table."""

from django.db import migrations, models

from ._concurrently import CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0063_handler_runs")]

    operations = [
        CreateModel(
            name="InboundAccount",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("provider", models.CharField(max_length=64)),
                ("tenant_id", models.CharField(default="", max_length=128)),
                ("accepted_at", models.DateTimeField(null=True)),
                ("rejected_at", models.DateTimeField(null=True)),
                ("rejection_reason", models.CharField(default="", max_length=200)),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("provider", "tenant_id"), name="webhooks_inbound_account")
                ],
            },
        ),
    ]
