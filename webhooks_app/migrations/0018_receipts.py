"""Add receipts, delivery evidence and deduplication of incoming webhooks."""

from django.db import migrations, models
from django.db.models.functions import Now

from ._concurrently import AddField, AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0017_signatures_and_formats")]

    operations = [
        CreateModel(
            name="ReceivedEvent",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(default="", max_length=64)),
                ("event_id", models.CharField(max_length=256)),
                ("received_at", models.DateTimeField(db_default=Now())),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(fields=("source", "event_id"), name="webhooks_received_once")
                ],
            },
        ),
        AddIndex(
            model_name="receivedevent",
            index=models.Index(fields=["received_at"], name="webhooks_received_at"),
        ),
        AddField(
            model_name="endpoint",
            name="expires_at",
            field=models.DateTimeField(help_text="When the webhook is disabled automatically.", null=True),
        ),
        AddIndex(
            model_name="endpoint",
            index=models.Index(
                condition=models.Q(("expires_at__isnull", False)),
                fields=["expires_at"],
                name="webhooks_endpoint_expiry",
            ),
        ),
        AddField(
            model_name="endpoint",
            name="receipts",
            field=models.BooleanField(
                help_text="Count an event as delivered only after the receiver sends a signed receipt.",
                null=True,
            ),
        ),
        CreateModel(
            name="Receipt",
            fields=[
                ("delivery_id", models.BigIntegerField(primary_key=True, serialize=False)),
                ("attempt_id", models.UUIDField()),
                ("body_sha256", models.BinaryField()),
                (
                    "signed_at",
                    models.BigIntegerField(help_text="The signed timestamp, as Unix time."),
                ),
                ("signature", models.CharField(max_length=64)),
                ("received_at", models.DateTimeField()),
            ],
        ),
        migrations.AlterField(
            model_name="attempt",
            name="status",
            field=models.CharField(
                choices=[
                    ("succeeded", "Succeeded"),
                    ("awaiting_receipt", "Awaiting Receipt"),
                    ("failed", "Failed"),
                    ("dead", "Dead"),
                ],
                max_length=16,
            ),
        ),
        CreateModel(
            name="Evidence",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("delivery_id", models.BigIntegerField()),
                ("event_id", models.CharField(max_length=64)),
                ("number", models.PositiveIntegerField()),
                ("entry", models.TextField()),
                (
                    "salt",
                    models.BinaryField(
                        help_text="Erased with the payload, because it could be used to confirm a guess.",
                        null=True,
                    ),
                ),
                ("hash", models.BinaryField()),
                ("created_at", models.DateTimeField()),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(fields=("delivery_id", "number"), name="webhooks_evidence_number")
                ],
            },
        ),
        AddIndex(
            model_name="evidence",
            index=models.Index(fields=["event_id"], name="webhooks_evidence_event"),
        ),
        AddIndex(
            model_name="evidence",
            index=models.Index(fields=["created_at"], name="webhooks_evidence_age"),
        ),
        migrations.AlterField(
            model_name="endpointstate",
            name="disabled_reason",
            field=models.CharField(
                choices=[
                    ("manual", "Manual"),
                    ("failing", "Failing"),
                    ("gone", "Gone"),
                    ("consumer", "Consumer"),
                    ("url_changed", "Url Changed"),
                    ("partner_changed", "Partner Changed"),
                    ("unverified", "Unverified"),
                    ("expired", "Expired"),
                ],
                max_length=16,
                null=True,
            ),
        ),
    ]
