"""Add subscriptions to broker topics."""

import django.db.models.deletion
from django.db import migrations, models

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0022_dead_letters"),
    ]

    operations = [
        CreateModel(
            name="TopicSubscription",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(editable=False, max_length=30, unique=True)),
                ("url", models.CharField(max_length=2048)),
                (
                    "authentication",
                    models.JSONField(
                        help_text="Broker credentials and TLS certificates. Secrets are encrypted.", null=True
                    ),
                ),
                (
                    "start",
                    models.CharField(
                        choices=[("earliest", "Earliest"), ("latest", "Latest")],
                        default="latest",
                        max_length=8,
                    ),
                ),
                (
                    "event_type",
                    models.CharField(
                        help_text="The type for records that are not CloudEvents. If null, they are rejected.",
                        max_length=128,
                        null=True,
                    ),
                ),
                (
                    "tenant_id",
                    models.CharField(
                        help_text="The tenant of all events in the topic.", max_length=128, null=True
                    ),
                ),
                (
                    "tenant_attribute",
                    models.CharField(
                        help_text="The attribute of a CloudEvent that names its tenant.",
                        max_length=20,
                        null=True,
                    ),
                ),
                (
                    "environment",
                    models.CharField(
                        choices=[("live", "Live"), ("test", "Test")], default="live", max_length=8
                    ),
                ),
                ("enabled", models.BooleanField(default=True)),
                (
                    "positions",
                    models.JSONField(default=dict, help_text="The last record read from each partition."),
                ),
                (
                    "owner",
                    models.CharField(
                        default="",
                        help_text="The worker that most recently claimed the topic.",
                        max_length=64,
                    ),
                ),
                ("claim", models.UUIDField(null=True)),
                ("next_at", models.DateTimeField()),
                ("events", models.BigIntegerField(default=0, help_text="Records that became events.")),
                (
                    "repeats",
                    models.BigIntegerField(default=0, help_text="Duplicate records that were skipped."),
                ),
                ("refused", models.BigIntegerField(default=0)),
                (
                    "lag",
                    models.BigIntegerField(
                        help_text="Unread records in the topic. Null if unknown.", null=True
                    ),
                ),
                ("last_event_at", models.DateTimeField(null=True)),
                (
                    "error",
                    models.CharField(
                        default="",
                        help_text="The error that currently prevents reading the topic.",
                        max_length=80,
                    ),
                ),
                ("created_at", models.DateTimeField()),
                ("updated_at", models.DateTimeField()),
            ],
            options={
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            ("tenant_id__isnull", True), ("tenant_attribute__isnull", True), _connector="OR"
                        ),
                        name="webhooks_topic_one_tenant",
                    )
                ],
            },
        ),
        CreateModel(
            name="RefusedRecord",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "record_id",
                    models.CharField(
                        help_text="The record's ID, or its partition and offset.", max_length=256
                    ),
                ),
                ("reason", models.CharField(max_length=200)),
                ("body", models.BinaryField(help_text="The first bytes of the body.")),
                ("size", models.PositiveIntegerField(help_text="The size of the full body in bytes.")),
                ("refused_at", models.DateTimeField()),
                (
                    "subscription",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="records",
                        to="webhooks_app.topicsubscription",
                    ),
                ),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(
                        fields=("subscription", "record_id"), name="webhooks_refused_once"
                    )
                ],
            },
        ),
        AddIndex(
            model_name="refusedrecord",
            index=models.Index(fields=["refused_at"], name="webhooks_refused_age"),
        ),
    ]
