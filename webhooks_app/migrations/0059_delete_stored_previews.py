"""Delete the responses to filter previews that releases up to 0.6.0 stored, and drop their index.

They quote payloads, and an erasure does not look for them.
"""

from django.apps.registry import Apps
from django.db import migrations, models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models.expressions import RawSQL

from ._concurrently import RemoveIndex

BATCH_SIZE = 500
# The condition of the index. SQLite would not use the index if the pattern were a parameter.
IS_PREVIEW = RawSQL("path LIKE '%%/preview-filter'", (), models.BooleanField())


def delete_previews(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("webhooks_app", "IdempotencyRecord")
    alias = schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    records = model.objects.using(alias)
    keys = list(records.filter(IS_PREVIEW).values_list("pk", flat=True))
    for start in range(0, len(keys), BATCH_SIZE):
        records.filter(pk__in=keys[start : start + BATCH_SIZE]).delete()


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0058_drop_unused_columns")]

    operations = [
        migrations.RunPython(
            delete_previews, migrations.RunPython.noop, hints={"model_name": "idempotencyrecord"}
        ),
        RemoveIndex(model_name="idempotencyrecord", name="webhooks_idempotency_preview"),
    ]
