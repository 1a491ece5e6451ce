"""Record the progress of deliveries, jobs and inbound events, and which events an endpoint has missed."""

import django.db.models.deletion
from django.db import migrations, models

from ._concurrently import AddField, AddIndex, CreateModel

FAILED_STATES = ["dead_lettered", "exhausted", "expired", "failed_permanent", "window_exceeded"]
TIMESTAMPS = [
    ("endpointstate", "dismissed_at", "Events that were missed before this time are no longer counted."),
    (
        "endpointstate",
        "progress_at",
        "When a request was last made, or a pause or suspension last held deliveries.",
    ),
    (
        "endpointstate",
        "blocked_at",
        "When an error on the sender's side first prevented a request since then.",
    ),
    ("inboundevent", "started_at", "When the latest attempt started."),
    ("job", "progress_at", "When a batch was last completed."),
]


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0038_search_suffixes")]

    operations = [
        CreateModel(
            name="Downtime",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("since", models.DateTimeField()),
                ("until", models.DateTimeField()),
                (
                    "last_event_id",
                    models.BigIntegerField(help_text="The newest event when the period ended."),
                ),
                (
                    "endpoint",
                    models.ForeignKey(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="downtimes",
                        to="webhooks_app.endpoint",
                    ),
                ),
            ],
        ),
        *(
            AddField(model_name=model, name=name, field=models.DateTimeField(help_text=help_text, null=True))
            for model, name, help_text in TIMESTAMPS
        ),
        AddIndex(
            model_name="delivery",
            index=models.Index(
                condition=models.Q(first_delivered_at__isnull=True, state__in=FAILED_STATES),
                fields=["endpoint", "finished_at", "occurred_at"],
                name="webhooks_delivery_missed",
            ),
        ),
    ]
