"""Add columns and indexes for scheduling, leases, pruning, lists and replays without blocking writes.

New indexes are built before old ones are dropped. Deliveries written by an older version do not set their
endpoint's next poll time, but the periodic sweep finds them within seconds. Two unused columns are kept for
that version's workers.
"""

from django.db import migrations, models

from webhooks_app.models.event import TransactionId

from ._concurrently import (
    AddField,
    AddIndex,
    AlterField,
    RemoveIndex,
    RunDDL,
    briefly,
    has_column,
    routed_tables,
)

TESTS = models.Q(environment="test")
OF_PARTNERS = models.Q(partner_id__isnull=False)


class AddTransactionId(AddField):
    """Add the column before setting its default, because PostgreSQL would otherwise rewrite the table under a
    lock.
    """

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        model = to_state.apps.get_model(app_label, self.model_name)
        if schema_editor.connection.vendor != "postgresql":
            super().database_forwards(app_label, schema_editor, from_state, to_state)
        elif self.allow_migrate_model(schema_editor.connection.alias, model):
            table = schema_editor.quote_name(model._meta.db_table)
            changes = [
                'ADD COLUMN "transaction_id" bigint NULL',
                'ALTER COLUMN "transaction_id" SET DEFAULT txid_current()',
            ]
            for change in changes[has_column(schema_editor, model, self.name) :]:
                briefly(
                    schema_editor,
                    [model._meta.db_table],
                    lambda change=change: schema_editor.execute(f"ALTER TABLE {table} {change}"),
                )


def leave_room(apps, schema_editor):
    """Leave half of each new page free, so that claiming a delivery can update it within the same page."""
    table = "webhooks_app_delivery"
    if schema_editor.connection.vendor == "postgresql" and table in routed_tables(apps, schema_editor):
        briefly(
            schema_editor,
            [table],
            lambda: schema_editor.execute(f"ALTER TABLE {table} SET (fillfactor = 50)"),
        )


def replaced(old, new, owner, **options):
    """Build the new index before dropping the old one, so that list queries always have an index."""
    index = models.Index(fields=[owner, "occurred_at", "id"], name=new, **options)
    return [AddIndex("event", index), RemoveIndex("event", old)]


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0007_test_events")]

    operations = [
        migrations.AlterModelOptions(name="endpoint", options={"verbose_name": "webhook"}),
        AddField(
            model_name="endpoint",
            name="chosen_by_partner",
            field=models.CharField(
                editable=False,
                help_text="The partner that chose the destination. Null if the tenant or an operator chose it.",
                max_length=128,
                null=True,
            ),
        ),
        migrations.AlterField(
            model_name="endpointstate",
            name="disabled_reason",
            field=models.CharField(
                choices=[
                    ("manual", "Manual"),
                    ("failing", "Failing"),
                    ("gone", "Gone"),
                    ("consumer", "Consumer"),
                    ("url_changed", "Url Changed"),
                    ("partner_changed", "Partner Changed"),
                ],
                max_length=16,
                null=True,
            ),
        ),
        AddField(
            model_name="event",
            name="replay",
            field=models.TextField(help_text="The `replay` field that is added to a copy's body.", null=True),
        ),
        migrations.AlterField(
            model_name="idempotencyrecord",
            name="fingerprint",
            field=models.CharField(
                help_text="Keyed hash of the method, path, query and body.", max_length=64
            ),
        ),
        AddField(
            model_name="endpoint",
            name="snapshots",
            field=models.JSONField(
                editable=False,
                help_text="Each outbox's transaction snapshot at creation. Only later events are sent.",
                null=True,
            ),
        ),
        AddTransactionId(
            model_name="outboxentry",
            name="transaction_id",
            field=models.BigIntegerField(db_default=TransactionId(), editable=False, null=True),
        ),
        AddField(
            model_name="endpointstate",
            name="claims",
            field=models.JSONField(
                help_text="The expiry time and number of in-flight requests for each lease token.",
                null=True,
            ),
        ),
        AddField(
            model_name="endpointstate",
            name="due_at",
            field=models.DateTimeField(
                help_text="No unleased delivery is due before this time. Null if none is scheduled.",
                null=True,
            ),
        ),
        AddField(
            model_name="endpointstate",
            name="next_at",
            field=models.DateTimeField(
                help_text="When a worker should next poll this endpoint. Null if it is idle.",
                null=True,
            ),
        ),
        AddIndex(
            model_name="event",
            index=models.Index(
                condition=models.Q(("subject__isnull", False)),
                fields=["subject", "id"],
                name="webhooks_event_by_subject",
            ),
        ),
        AddIndex(
            model_name="endpointstate",
            index=models.Index(
                condition=models.Q(("next_at__isnull", False)),
                fields=["next_at"],
                name="webhooks_state_alarm",
            ),
        ),
        AddField(
            model_name="endpointstate",
            name="held_from",
            field=models.DateTimeField(
                help_text="When the current pause or suspension first held a delivery.", null=True
            ),
        ),
        AddField(
            model_name="endpointstate",
            name="held_spans",
            field=models.JSONField(
                help_text="Earlier holds as Unix times. They do not count toward the retry window.",
                null=True,
            ),
        ),
        AddField(
            model_name="endpointstate",
            name="warn_at",
            field=models.DateTimeField(help_text="When the next failure warning is due.", null=True),
        ),
        AddIndex(
            model_name="endpointstate",
            index=models.Index(
                condition=models.Q(("warn_at__isnull", False)),
                fields=["warn_at"],
                name="webhooks_state_warn",
            ),
        ),
        AddField(
            model_name="delivery",
            name="turn",
            field=models.IntegerField(
                help_text="Round-robin order between tenants at an endpoint that serves several.",
                null=True,
            ),
        ),
        AddIndex(
            model_name="delivery",
            index=models.Index(
                condition=models.Q(("state", "pending"), ("turn__isnull", False)),
                fields=["endpoint", "priority", "turn", "due_at", "id"],
                name="webhooks_delivery_turn",
            ),
        ),
        AddIndex(
            model_name="auditentry",
            index=models.Index(
                condition=models.Q(
                    (
                        "action__in",
                        [
                            "webhook.breaker_opened",
                            "webhook.breaker_half_opened",
                            "webhook.breaker_closed",
                            "webhook.warned",
                            "webhook.recovered",
                        ],
                    ),
                    ("actor_kind", "system"),
                ),
                fields=["created_at"],
                name="webhooks_audit_passing",
            ),
        ),
        AddIndex(
            model_name="outboxentry",
            index=models.Index(
                condition=models.Q(("set_aside_at__isnull", False)),
                fields=["id"],
                name="webhooks_outbox_set_aside",
            ),
        ),
        RemoveIndex(model_name="delivery", name="webhooks_delivery_leased"),
        RunDDL(leave_room, migrations.RunPython.noop, elidable=False),
        AlterField(
            model_name="endpointstate",
            name="starved",
            field=models.BooleanField(db_default=False, default=False),
        ),
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RemoveField(model_name="endpointstate", name="starved"),
                migrations.RemoveField(model_name="endpointstate", name="woken_until"),
            ]
        ),
        AddIndex(
            model_name="event",
            index=models.Index(
                condition=models.Q(
                    ("fanned_out_at__isnull", True),
                    models.Q(("type", "webhook.attempt_exhausted"), _negated=True),
                ),
                fields=["id"],
                name="webhooks_event_unfanned_few",
            ),
        ),
        *replaced("webhooks_event_tenant", "webhooks_event_by_tenant", "tenant_id"),
        *replaced("webhooks_event_partner", "webhooks_event_by_partner", "partner_id", condition=OF_PARTNERS),
        *replaced("webhooks_event_tests", "webhooks_test_by_tenant", "tenant_id", condition=TESTS),
        *replaced(
            "webhooks_event_partner_tests",
            "webhooks_test_by_partner",
            "partner_id",
            condition=TESTS & OF_PARTNERS,
        ),
    ]
