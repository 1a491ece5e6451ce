"""Add columns for the creator of a portal link, and fill them from the audit log for the active links."""

from django.apps.registry import Apps
from django.db import migrations, models, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models.functions import Now

from ._concurrently import AddField

BATCH_SIZE = 500


def copy_creators(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    model = apps.get_model("webhooks_app", "ApiKey")
    alias = schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    keys = model.objects.using(alias)
    links = keys.filter(public_id__startswith="ptl_", expires_at__gt=Now(), revoked_at=None, creator_id=None)
    entries = apps.get_model("webhooks_app", "AuditEntry").objects.using(alias)
    creations = entries.filter(target_type="api_key", action="portal_link.created")
    link_ids = list(links.values_list("public_id", flat=True))
    for start in range(0, len(link_ids), BATCH_SIZE):
        batch = link_ids[start : start + BATCH_SIZE]
        entry = creations.filter(target_id=models.OuterRef("public_id")).order_by("-pk")
        keys.filter(public_id__in=batch).update(
            creator_kind=models.Subquery(entry.values("actor_kind")[:1]),
            creator_id=models.Subquery(entry.values("actor_id")[:1]),
            is_personal=models.Exists(entry.filter(details__has_key="personal")),
        )


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0059_delete_stored_previews")]

    operations = [
        AddField(
            model_name="apikey",
            name="creator_kind",
            field=models.CharField(blank=True, max_length=16, null=True),
        ),
        AddField(
            model_name="apikey",
            name="creator_id",
            field=models.CharField(blank=True, max_length=128, null=True),
        ),
        AddField(
            model_name="apikey",
            name="is_personal",
            field=models.BooleanField(db_default=False, default=False),
        ),
        migrations.RunPython(copy_creators, migrations.RunPython.noop, hints={"model_name": "apikey"}),
    ]
