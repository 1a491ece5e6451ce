"""Index the pending outbox entries by the transaction that wrote them."""

from django.db import migrations, models

from ._concurrently import AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0053_event_id_prefix")]

    operations = [
        AddIndex(
            model_name="outboxentry",
            index=models.Index(
                fields=["transaction_id"],
                name="webhooks_outbox_by_transaction",
                condition=models.Q(dispatched_at__isnull=True, transaction_id__isnull=False),
            ),
        ),
    ]
