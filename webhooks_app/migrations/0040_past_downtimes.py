"""Copy the periods in which endpoints were disabled from the audit log, so that their events count as missed."""

from django.db import migrations
from django.db.models import Max, OuterRef, Subquery


def copy_downtimes(apps, schema_editor):
    def rows(model):
        return apps.get_model("webhooks_app", model).objects.using(schema_editor.connection.alias)

    # Enabling an endpoint starts a new generation.
    endpoints = rows("Endpoint").filter(deleted_at=None, state__generation__gt=1, downtimes=None)
    endpoints = list(endpoints.values_list("pk", "public_id", "created_at"))
    if not endpoints:
        return
    last_event_id = rows("Event").aggregate(last=Max("pk"))["last"] or 0
    downtime = apps.get_model("webhooks_app", "Downtime")
    for pk, public_id, created_at in endpoints:
        entries = rows("AuditEntry").filter(target_type="webhook", target_id=public_id)
        disabled = entries.filter(action="webhook.disabled", pk__lt=OuterRef("pk")).order_by("-pk")
        periods = entries.filter(action="webhook.enabled").values_list(
            Subquery(disabled.values("created_at")[:1]), "created_at"
        )
        rows("Downtime").bulk_create(
            downtime(endpoint_id=pk, since=since or created_at, until=until, last_event_id=last_event_id)
            for since, until in periods
        )


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0039_progress")]

    operations = [
        migrations.RunPython(copy_downtimes, migrations.RunPython.noop, hints={"model_name": "downtime"}),
    ]
