"""Add the columns and indexes that keep handlers and listeners apart. No table is rewritten on PostgreSQL."""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0075_event_context")]

    operations = [
        AddField(model_name="inboundevent", name="lock_key", field=models.BigIntegerField(null=True)),
        AddField(
            model_name="listenercall",
            name="attempts",
            field=models.SmallIntegerField(db_default=0, default=0),
        ),
        AddField(model_name="listenercall", name="claimed_until", field=models.DateTimeField(null=True)),
        AddIndex(
            model_name="inboundevent",
            index=models.Index(
                condition=models.Q(("provider__gt", ""), ("state", "pending")),
                fields=["provider", "tenant_id", "next_at"],
                name="webhooks_inbound_turns",
            ),
        ),
        AddIndex(
            model_name="inboundevent",
            index=models.Index(
                condition=models.Q(("lock_key__isnull", False)),
                fields=["lock_key", "id"],
                name="webhooks_inbound_lock",
            ),
        ),
        AddIndex(
            model_name="listenercall",
            index=models.Index(fields=["listener", "id"], name="webhooks_call_by_listener"),
        ),
    ]
