"""Add alerts, and an index for recently failed deliveries."""

from django.db import migrations, models

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0012_totals")]

    operations = [
        CreateModel(
            name="Alert",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("place", models.CharField(max_length=8)),
                ("tenant_id", models.CharField(max_length=128, null=True)),
                ("partner_id", models.CharField(max_length=128, null=True)),
                ("cause", models.CharField(max_length=80)),
                ("since", models.DateTimeField()),
                (
                    "failing_at",
                    models.DateTimeField(
                        help_text="When a failure was last seen. Null if the alert is only about lost events.",
                        null=True,
                    ),
                ),
                (
                    "lost",
                    models.PositiveIntegerField(
                        default=0, help_text="Permanently failed events not yet reported."
                    ),
                ),
                ("told_at", models.DateTimeField(null=True)),
                (
                    "claimed_until",
                    models.DateTimeField(help_text="When the sending worker's claim expires.", null=True),
                ),
            ],
        ),
        AddIndex(
            model_name="delivery",
            index=models.Index(
                condition=models.Q(
                    (
                        "state__in",
                        [
                            "cancelled",
                            "dead_lettered",
                            "exhausted",
                            "expired",
                            "failed_permanent",
                            "window_exceeded",
                        ],
                    )
                ),
                fields=["finished_at"],
                name="webhooks_delivery_lost",
            ),
        ),
    ]
