"""Add all-time counters, and an index for counting disabled endpoints."""

from django.db import migrations, models

from ._concurrently import AddIndex, CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0011_statistics")]

    operations = [
        AddIndex(
            model_name="auditentry",
            index=models.Index(
                condition=models.Q(("action", "webhook.disabled")),
                fields=["created_at"],
                name="webhooks_audit_disabled",
            ),
        ),
        CreateModel(
            name="Total",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "name", "label", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("name", models.CharField(max_length=16)),
                ("label", models.CharField(max_length=32)),
                ("count", models.BigIntegerField()),
            ],
        ),
    ]
