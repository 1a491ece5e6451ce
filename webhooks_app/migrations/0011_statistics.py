"""Add per-minute attempt statistics."""

from django.db import migrations, models

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0010_no_samples_of_payloads"),
    ]

    operations = [
        CreateModel(
            name="Statistic",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "endpoint_id",
                        "at",
                        "event_type",
                        "outcome",
                        "error",
                        "http_status",
                        "latency",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("endpoint_id", models.BigIntegerField()),
                ("at", models.DateTimeField(help_text="The beginning of the minute or hour.")),
                ("event_type", models.CharField(max_length=128)),
                (
                    "outcome",
                    models.CharField(
                        choices=[("delivered", "Delivered"), ("retried", "Retried"), ("failed", "Failed")],
                        max_length=9,
                    ),
                ),
                ("error", models.CharField(help_text="The error code. Empty for a success.", max_length=32)),
                ("http_status", models.PositiveSmallIntegerField(help_text="0 if there was no response.")),
                ("latency", models.SmallIntegerField(help_text="The latency bucket (see `core.histogram`).")),
                ("count", models.BigIntegerField()),
            ],
        ),
        AddIndex(
            model_name="statistic",
            index=models.Index(fields=["at"], name="webhooks_statistic_at"),
        ),
        AddIndex(
            model_name="statistic",
            index=models.Index(
                condition=models.Q(("outcome", "failed")), fields=["at"], name="webhooks_statistic_failed"
            ),
        ),
    ]
