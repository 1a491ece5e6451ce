"""Add columns for whole rejected records, the codes of their reasons and the stalls of subscriptions.

Existing records get a code but no envelope, so they are not retried. Their attributes were not stored, and they
may have been published again.
"""

from datetime import UTC, datetime

from django.apps.registry import Apps
from django.db import migrations, models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from ._concurrently import AddField, AddIndex, has_column

BATCH_SIZE = 500
CODES_BY_ENDING = {
    "is missing: the record is not a CloudEvent, and the subscription has no event_type": "no_event_type",
    "is missing; it is required to identify the tenant": "no_tenant",
    "were deleted before they were read": "deleted_unread",
}
STALL_PREFIX = "unread:"


def set_codes(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("webhooks_app", "RefusedRecord")
    alias = schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    records = model.objects.using(alias)
    for ending, code in CODES_BY_ENDING.items():
        keys = list(records.filter(code=None, reason__endswith=ending).values_list("pk", flat=True))
        for start in range(0, len(keys), BATCH_SIZE):
            records.filter(pk__in=keys[start : start + BATCH_SIZE]).update(code=code)


def move_stalls(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("webhooks_app", "TopicSubscription")
    alias = schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    locks = apps.get_model("webhooks_app", "PipelineLock").objects.using(alias)
    for name, value in list(locks.filter(name__startswith=STALL_PREFIX).values_list("name", "value")):
        subscription = model.objects.using(alias).filter(public_id=name.removeprefix(STALL_PREFIX))
        subscription.update(unread_since=datetime.fromtimestamp(value, UTC))
        locks.filter(name=name).delete()


def restore_stalls(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("webhooks_app", "TopicSubscription")
    alias = schema_editor.connection.alias
    # An interrupted rollback may already have dropped the column.
    if not router.allow_migrate_model(alias, model) or not has_column(schema_editor, model, "unread_since"):
        return
    locks = apps.get_model("webhooks_app", "PipelineLock").objects.using(alias)
    stalled = model.objects.using(alias).filter(unread_since__isnull=False)
    for public_id, since in list(stalled.values_list("public_id", "unread_since")):
        locks.get_or_create(name=STALL_PREFIX + public_id, defaults={"value": int(since.timestamp())})


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0061_listener_calls")]

    operations = [
        AddField(model_name="refusedrecord", name="code", field=models.CharField(max_length=20, null=True)),
        AddField(model_name="refusedrecord", name="envelope", field=models.TextField(null=True)),
        # Only the help text changes.
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.AlterField(model_name="refusedrecord", name="body", field=models.BinaryField())
            ]
        ),
        AddIndex(
            model_name="refusedrecord",
            index=models.Index(
                condition=models.Q(envelope__isnull=False),
                fields=["subscription", "id"],
                name="webhooks_refused_whole",
            ),
        ),
        AddField(model_name="topicsubscription", name="unread_since", field=models.DateTimeField(null=True)),
        AddField(
            model_name="topicsubscription",
            name="retried_version",
            field=models.CharField(max_length=32, null=True),
        ),
        AddField(
            model_name="topicsubscription", name="retried_until", field=models.BigIntegerField(null=True)
        ),
        migrations.RunPython(set_codes, migrations.RunPython.noop, hints={"model_name": "refusedrecord"}),
        migrations.RunPython(move_stalls, restore_stalls, hints={"model_name": "topicsubscription"}),
    ]
