"""Pin existing snapshot endpoints to the payload versions that they currently receive."""

from django.conf import settings
from django.db import migrations, router, transaction
from django.db.models import F

from webhooks_app.event_types import get_schema_versions


def pin_snapshots(apps, schema_editor):
    model, alias = apps.get_model("webhooks_app", "Endpoint"), schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    versions = {
        "api_version": getattr(settings, "WEBHOOKS", {}).get("API_VERSION", "2026-10-01"),
        "schema_versions": get_schema_versions(),
    }
    snapshots = model.objects.using(alias).filter(formats__0__payload_mode="snapshot", deleted_at=None)
    for pk in list(snapshots.values_list("pk", flat=True)):
        with transaction.atomic(using=alias):
            row = snapshots.filter(pk=pk)
            history = row.select_for_update(no_key=True).values_list("formats", flat=True).first()
            if isinstance(history, list) and "api_version" not in history[0]:
                row.update(formats=[{**history[0], **versions}, *history[1:]], revision=F("revision") + 1)


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0032_event_attributes"),
    ]

    operations = [
        migrations.RunPython(pin_snapshots, migrations.RunPython.noop, hints={"model_name": "endpoint"}),
    ]
