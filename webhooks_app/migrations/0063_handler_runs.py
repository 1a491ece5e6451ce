"""Record the finished handlers of inbound events, and store in columns what an event is waiting for."""

from django.apps.registry import Apps
from django.db import migrations, models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models.fields.json import KeyTextTransform

from ._concurrently import AddField, AddIndex, CreateModel

BATCH_SIZE = 500


def copy_handler_marks(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """The prefix `&&` of a stored query string says that some process has had a handler for the event."""
    model = apps.get_model("webhooks_app", "InboundEvent")
    alias = schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    unfinished = model.objects.using(alias).filter(state__in=["pending", "failed"], handlers__isnull=True)
    marked = unfinished.alias(query=KeyTextTransform(":query", "headers")).filter(query__startswith="&&")
    keys = list(marked.values_list("pk", flat=True))
    for start in range(0, len(keys), BATCH_SIZE):
        # The empty name stands for any handler.
        unfinished.filter(pk__in=keys[start : start + BATCH_SIZE]).update(handlers=[""])


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0062_whole_rejected_records")]

    operations = [
        CreateModel(
            name="HandlerRun",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("event_received_at", models.DateTimeField()),
                ("event_key", models.BigIntegerField()),
                ("handler", models.CharField(max_length=256)),
                ("has_unfinished_callbacks", models.BooleanField(default=False)),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("event_received_at", "event_key", "handler"), name="webhooks_handler_once"
                    )
                ],
            },
        ),
        AddField(model_name="inboundevent", name="handlers", field=models.JSONField(null=True)),
        AddField(model_name="inboundevent", name="unparsed_request", field=models.TextField(null=True)),
        AddIndex(
            model_name="inboundevent",
            index=models.Index(
                condition=models.Q(("unparsed_request__isnull", False)),
                fields=["id"],
                name="webhooks_inbound_unparsed",
            ),
        ),
        migrations.RunPython(
            copy_handler_marks, migrations.RunPython.noop, hints={"model_name": "inboundevent"}
        ),
    ]
