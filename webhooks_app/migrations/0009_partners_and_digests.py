"""Backfill and clean up data written by version 0.1.0.

The migration derives `chosen_by_partner` from the audit log and removes the digests of deleted payloads. It
uses short statements that do not block other sessions.
"""

from django.db import migrations

STEP = 500
MADE, CHANGED = "webhook.registered", "webhook.updated"
CHUNK = 200


def ask_the_audit(apps, schema_editor):
    """Record the partner whose key created a tenant's endpoint or last changed its URL or headers."""
    alias = schema_editor.connection.alias
    keys, endpoints = (
        apps.get_model("webhooks_app", name).objects.using(alias) for name in ("ApiKey", "Endpoint")
    )
    partners = dict(keys.filter(scope="partner").values_list("public_id", "scope_id"))
    rows = endpoints.filter(tenant_id__isnull=False, deleted_at__isnull=True, chosen_by_partner__isnull=True)
    after = 0
    while partners and (
        found := dict(rows.filter(pk__gt=after).order_by("pk").values_list("pk", "public_id")[:STEP])
    ):
        chosen = _chosen(
            apps.get_model("webhooks_app", "AuditEntry").objects.using(alias), found.values(), partners
        )
        for pk, public_id in found.items():
            if chosen.get(public_id) is not None:
                rows.filter(pk=pk).update(chosen_by_partner=chosen[public_id])
        after = max(found)


def _chosen(entries, public_ids, partners):
    chosen = {}
    about = entries.filter(target_type="webhook", target_id__in=list(public_ids), action__in=[MADE, CHANGED])
    columns = ("target_id", "action", "actor_kind", "actor_id", "details")
    for target, action, kind, actor, details in about.order_by("id").values_list(*columns):
        partner = partners.get(actor) if kind == "key" else None
        if action == MADE or "host" in details or (partner and "headers" in details.get("fields", ())):
            chosen[target] = partner
    return chosen


def forget_digests(apps, schema_editor):
    """Clear digests and signatures of payloads that an erasure or prune has removed."""
    alias = schema_editor.connection.alias
    events, deliveries, attempts = _tables(apps, alias, "Event", "Delivery", "Attempt")
    bare = (
        events.filter(body__isnull=True, outbox_alias__isnull=True)
        .order_by("pk")
        .values_list("pk", flat=True)
    )
    for chunk in _chunks(bare):
        made = attempts.filter(delivery__in=deliveries.filter(event__in=chunk)).values_list("pk", flat=True)
        if keys := list(made):
            attempts.filter(pk__in=keys).update(body_sha256=None, signature="")


def forget_endpoint_responses(apps, schema_editor):
    """Clear stored responses that can contain secret headers. A repeated request reads the endpoint again."""
    (records,) = _tables(apps, schema_editor.connection.alias, "IdempotencyRecord")
    for chunk in _chunks(records.order_by("pk").values_list("pk", flat=True)):
        mine = records.filter(pk__in=chunk)
        for row in mine.filter(state="completed", body__isnull=False):
            if bytes(row.body).startswith(b'{"id":"whk_'):
                place = row.headers.get("Location") or row.path.rpartition("/")[0]
                headers = {**row.headers, "Content-Location": place}
                records.filter(pk=row.pk).update(body=None, headers=headers)


def _tables(apps, alias, *names):
    return [apps.get_model("webhooks_app", name).objects.using(alias) for name in names]


def _chunks(keys):
    last = 0
    while chunk := list(keys.filter(pk__gt=last)[:CHUNK]):
        yield chunk
        last = chunk[-1]


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0008_alarms_and_indexes")]

    operations = [
        migrations.RunPython(ask_the_audit, migrations.RunPython.noop, hints={"model_name": "endpoint"}),
        migrations.RunPython(
            forget_digests, migrations.RunPython.noop, hints={"model_name": "attempt"}, elidable=True
        ),
        migrations.RunPython(
            forget_endpoint_responses,
            migrations.RunPython.noop,
            hints={"model_name": "idempotencyrecord"},
            elidable=True,
        ),
    ]
