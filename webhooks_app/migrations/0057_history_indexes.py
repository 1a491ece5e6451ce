"""Index the events that are out of order, and the fanned-out entries of each tenant."""

from django.db import migrations, models

from webhooks_app.models.out_of_order import IsOutOfOrder

from ._concurrently import AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0056_event_body_bytes")]

    operations = [
        AddIndex(
            model_name="event",
            index=models.Index(
                fields=["occurred_at", "recorded_at"],
                name="webhooks_event_out_of_order",
                condition=models.Q(IsOutOfOrder("fanned_out_at", "occurred_at", "recorded_at")),
            ),
        ),
        AddIndex(
            model_name="outboxentry",
            index=models.Index(
                fields=["tenant_id", "id"],
                name="webhooks_outbox_fanned_out",
                condition=models.Q(dispatched_at__isnull=False, tenant_id__isnull=False),
            ),
        ),
    ]
