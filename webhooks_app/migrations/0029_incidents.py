"""Add the table that records which emails the owner of an endpoint has received."""

import django.db.models.deletion
from django.db import migrations, models

from ._concurrently import CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0028_endpoint_external_id"),
    ]

    operations = [
        CreateModel(
            name="Incident",
            fields=[
                (
                    "endpoint",
                    models.OneToOneField(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        primary_key=True,
                        related_name="incident",
                        serialize=False,
                        to="webhooks_app.endpoint",
                    ),
                ),
                ("started_at", models.DateTimeField()),
                (
                    "failure",
                    models.JSONField(
                        help_text="The failed attempt that the latest email described.", null=True
                    ),
                ),
                ("notified_stage", models.CharField(default="", max_length=16)),
                ("notified_at", models.DateTimeField(null=True)),
                (
                    "claimed_until",
                    models.DateTimeField(help_text="When the sending worker's claim expires.", null=True),
                ),
            ],
        ),
    ]
