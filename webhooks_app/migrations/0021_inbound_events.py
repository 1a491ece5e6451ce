"""Add inbound events from providers such as Stripe."""

from django.db import migrations, models
from django.db.models.functions import Now

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0020_authentication")]

    operations = [
        CreateModel(
            name="InboundEvent",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("provider", models.CharField(help_text="The provider's name in the URL.", max_length=64)),
                ("tenant_id", models.CharField(default="", max_length=128)),
                (
                    "event_id",
                    models.CharField(
                        help_text="The provider's event ID, or a hash of the body.", max_length=256
                    ),
                ),
                ("type", models.CharField(max_length=128)),
                (
                    "body",
                    models.BinaryField(help_text="The raw request body. Null after an erasure.", null=True),
                ),
                ("headers", models.JSONField(default=dict)),
                (
                    "state",
                    models.CharField(
                        choices=[
                            ("pending", "Pending"),
                            ("processed", "Processed"),
                            ("ignored", "Ignored"),
                            ("failed", "Failed"),
                        ],
                        default="pending",
                        max_length=16,
                    ),
                ),
                ("attempts", models.PositiveIntegerField(default=0)),
                (
                    "repeats",
                    models.PositiveIntegerField(default=0, help_text="The number of duplicates received."),
                ),
                ("next_at", models.DateTimeField(db_default=Now(), null=True)),
                ("claim", models.UUIDField(null=True)),
                ("error", models.CharField(default="", max_length=200)),
                ("received_at", models.DateTimeField(db_default=Now())),
                ("finished_at", models.DateTimeField(null=True)),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(
                        fields=("event_id", "provider", "tenant_id"), name="webhooks_inbound_once"
                    )
                ],
            },
        ),
        AddIndex(
            model_name="inboundevent",
            index=models.Index(
                condition=models.Q(("state", "pending")), fields=["next_at"], name="webhooks_inbound_due"
            ),
        ),
        AddIndex(
            model_name="inboundevent",
            index=models.Index(fields=["received_at"], name="webhooks_inbound_age"),
        ),
        AddIndex(
            model_name="inboundevent",
            index=models.Index(
                condition=models.Q(("tenant_id", ""), _negated=True),
                fields=["tenant_id", "id"],
                name="webhooks_inbound_tenant",
            ),
        ),
    ]
