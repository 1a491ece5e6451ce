"""Add nullable columns for delayed events and debouncing, and an index of the debounced deliveries."""

from django.db import migrations, models, router

from ._concurrently import AddField, AddIndex, AlterField, has_column


def expire_cancelled_events(apps, schema_editor):
    """Without `cancelled_at`, a canceled event would look missed, and a recovery would send it."""
    alias = schema_editor.connection.alias
    for name in ("OutboxEntry", "Event"):
        model = apps.get_model("webhooks_app", name)
        # An interrupted rollback may already have dropped the column.
        if router.allow_migrate_model(alias, model) and has_column(schema_editor, model, "cancelled_at"):
            cancelled = model.objects.using(alias).filter(cancelled_at__isnull=False)
            cancelled.update(expires_at=models.F("cancelled_at"))


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0044_broadcasts")]

    operations = [
        AddField(model_name="outboxentry", name="deliver_at", field=models.DateTimeField(null=True)),
        AddField(model_name="outboxentry", name="cancelled_at", field=models.DateTimeField(null=True)),
        AddField(model_name="event", name="deliver_at", field=models.DateTimeField(null=True)),
        AddField(
            model_name="event",
            name="cancelled_at",
            field=models.DateTimeField(null=True, verbose_name="canceled at"),
        ),
        AddField(model_name="endpoint", name="debounce", field=models.JSONField(blank=True, null=True)),
        AddField(model_name="delivery", name="delayed_until", field=models.DateTimeField(null=True)),
        AddField(
            model_name="delivery", name="debounce_key", field=models.CharField(max_length=32, null=True)
        ),
        migrations.SeparateDatabaseAndState(
            state_operations=[
                AlterField(
                    model_name="delivery",
                    name="priority",
                    field=models.SmallIntegerField(
                        choices=[(0, "Live"), (1, "Retry"), (2, "Bulk"), (3, "Ordered"), (4, "Delayed")],
                        default=0,
                    ),
                )
            ]
        ),
        AddIndex(
            model_name="delivery",
            index=models.Index(
                condition=models.Q(("debounce_key__isnull", False)),
                fields=["endpoint", "debounce_key", "state", "finished_at", "id"],
                name="webhooks_delivery_debounce",
            ),
        ),
        migrations.RunPython(
            migrations.RunPython.noop, expire_cancelled_events, hints={"model_name": "outboxentry"}
        ),
    ]
