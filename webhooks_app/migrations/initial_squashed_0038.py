"""Create the schema of version 0.3.0 in one step, in a database that has none of the app's migrations.

The name starts with a letter so that `migrate webhooks_app 0001` and `0038` remain unambiguous, and so that this
migration sorts after the ones that it replaces (see `Migration.mutate_state`).
"""

from importlib import import_module

import django.db.models.deletion
import django.db.models.functions.comparison
import django.db.models.functions.datetime
import django.db.models.lookups
from django.db import migrations, models

import webhooks_app.core.states
import webhooks_app.models.event
import webhooks_app.models.search_key

from ._concurrently import RunDDL

POSTGRESQL_STEPS = [
    ("0002_storage", "tune"),
    ("0008_alarms_and_indexes", "leave_room"),
    ("0010_no_samples_of_payloads", "take_no_samples"),
    ("0031_search_keys", "create_statistics"),
    ("0037_outbox_toast", "add_padding"),
    ("0038_search_suffixes", "create_statistics"),
]


def finish_tables(apps, schema_editor):
    """Create the deferred indexes and constraints, then apply the settings that models cannot express."""
    # If nothing is deferred, Django records the migration in the transaction that applies it.
    while schema_editor.deferred_sql:
        schema_editor.execute(schema_editor.deferred_sql.pop(0), None)
    for module, function in POSTGRESQL_STEPS:
        getattr(import_module(f"{__package__}.{module}"), function)(apps, schema_editor)
    for name, _, _ in import_module(f"{__package__}.0037_outbox_toast")._find_like_indexes(
        apps, schema_editor
    ):
        schema_editor.execute(f"DROP INDEX {name}")


class Migration(migrations.Migration):
    replaces = [
        ("webhooks_app", "0001_initial"),
        ("webhooks_app", "0002_storage"),
        ("webhooks_app", "0003_policies_and_recovery"),
        ("webhooks_app", "0004_indexes_without_locks"),
        ("webhooks_app", "0005_dead_deliveries"),
        ("webhooks_app", "0006_hasten_jobs"),
        ("webhooks_app", "0007_test_events"),
        ("webhooks_app", "0008_alarms_and_indexes"),
        ("webhooks_app", "0009_partners_and_digests"),
        ("webhooks_app", "0010_no_samples_of_payloads"),
        ("webhooks_app", "0011_statistics"),
        ("webhooks_app", "0012_totals"),
        ("webhooks_app", "0013_alerts"),
        ("webhooks_app", "0014_traceparent"),
        ("webhooks_app", "0015_tests_ignored_and_copies"),
        ("webhooks_app", "0016_jobs_by_owner"),
        ("webhooks_app", "0017_signatures_and_formats"),
        ("webhooks_app", "0018_receipts"),
        ("webhooks_app", "0019_forged_tests"),
        ("webhooks_app", "0020_authentication"),
        ("webhooks_app", "0021_inbound_events"),
        ("webhooks_app", "0022_dead_letters"),
        ("webhooks_app", "0023_topics"),
        ("webhooks_app", "0024_batches"),
        ("webhooks_app", "0025_recovered_deliveries"),
        ("webhooks_app", "0026_final_state_counts"),
        ("webhooks_app", "0027_inbound_fingerprint"),
        ("webhooks_app", "0028_endpoint_external_id"),
        ("webhooks_app", "0029_incidents"),
        ("webhooks_app", "0030_aws_external_ids"),
        ("webhooks_app", "0031_search_keys"),
        ("webhooks_app", "0032_event_attributes"),
        ("webhooks_app", "0033_pin_snapshot_versions"),
        ("webhooks_app", "0034_latency_and_trace_ids"),
        ("webhooks_app", "0035_channels_and_filters"),
        ("webhooks_app", "0036_rejected_record_name"),
        ("webhooks_app", "0037_outbox_toast"),
        ("webhooks_app", "0038_search_suffixes"),
    ]

    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="Endpoint",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(editable=False, max_length=30, unique=True)),
                ("tenant_id", models.CharField(blank=True, max_length=128, null=True)),
                ("partner_id", models.CharField(blank=True, max_length=128, null=True)),
                ("kind", models.CharField(default="https", editable=False, max_length=16)),
                ("url", models.CharField(max_length=2048)),
                (
                    "method",
                    models.CharField(
                        choices=[("POST", "Post"), ("PUT", "Put"), ("PATCH", "Patch")],
                        default="POST",
                        max_length=5,
                    ),
                ),
                ("description", models.CharField(blank=True, default="", max_length=500)),
                ("events", models.JSONField(default=list)),
                ("identity_ids", models.JSONField(blank=True, null=True)),
                ("policy", models.CharField(default="standard", max_length=64)),
                ("policy_overrides", models.JSONField(blank=True, default=dict)),
                (
                    "headers",
                    models.JSONField(
                        blank=True, default=list, help_text="Secret values are stored encrypted."
                    ),
                ),
                ("max_in_flight", models.PositiveSmallIntegerField(default=100)),
                (
                    "environment",
                    models.CharField(
                        choices=[("live", "Live"), ("test", "Test")], default="live", max_length=8
                    ),
                ),
                (
                    "revision",
                    models.PositiveIntegerField(
                        default=1,
                        editable=False,
                        help_text="Incremented on every change to invalidate caches.",
                    ),
                ),
                ("deleted_at", models.DateTimeField(editable=False, null=True)),
                ("created_at", models.DateTimeField(editable=False)),
                ("updated_at", models.DateTimeField(editable=False)),
                (
                    "ordering",
                    models.CharField(
                        choices=[("none", "None"), ("fifo", "Fifo"), ("subject", "Subject")],
                        db_default="none",
                        default="none",
                        max_length=8,
                    ),
                ),
                (
                    "rate_limit",
                    models.JSONField(
                        blank=True,
                        help_text='{"per_second": n, "burst": n}, or null for no limit.',
                        null=True,
                    ),
                ),
                (
                    "chosen_by_partner",
                    models.CharField(
                        editable=False,
                        help_text="The partner that chose the destination. Null if the tenant or an operator chose it.",
                        max_length=128,
                        null=True,
                    ),
                ),
                (
                    "snapshots",
                    models.JSONField(
                        editable=False,
                        help_text="Each outbox's transaction snapshot at creation. Only later events are sent.",
                        null=True,
                    ),
                ),
                (
                    "formats",
                    models.JSONField(
                        editable=False,
                        help_text="Payload formats with their start times, newest first. Null means the default envelope.",
                        null=True,
                    ),
                ),
                (
                    "expires_at",
                    models.DateTimeField(help_text="When the webhook is disabled automatically.", null=True),
                ),
                (
                    "receipts",
                    models.BooleanField(
                        help_text="Count an event as delivered only after the receiver sends a signed receipt.",
                        null=True,
                    ),
                ),
                (
                    "authentication",
                    models.JSONField(
                        help_text="Client certificate, CA certificates, OAuth or login. Secrets are encrypted.",
                        null=True,
                    ),
                ),
                (
                    "dead_letter_to",
                    models.CharField(
                        help_text="The webhook that receives this one's permanently failed events.",
                        max_length=30,
                        null=True,
                    ),
                ),
                (
                    "sealed_url",
                    models.TextField(
                        editable=False,
                        help_text="The encrypted URL, if it is secret. `url` is then masked.",
                        null=True,
                    ),
                ),
                (
                    "external_id",
                    models.CharField(
                        blank=True, help_text="The webhook's ID in another system.", max_length=256, null=True
                    ),
                ),
                (
                    "metadata",
                    models.JSONField(
                        blank=True, help_text="Key-value pairs for the owner's own use.", null=True
                    ),
                ),
                ("channels", models.JSONField(blank=True, null=True)),
                ("filter", models.JSONField(blank=True, null=True)),
            ],
            options={
                "indexes": [
                    models.Index(
                        condition=models.Q(("deleted_at__isnull", True), ("tenant_id__isnull", False)),
                        fields=["tenant_id", "id"],
                        name="webhooks_endpoint_tenant",
                    ),
                    models.Index(
                        condition=models.Q(("deleted_at__isnull", True), ("partner_id__isnull", False)),
                        fields=["partner_id", "id"],
                        name="webhooks_endpoint_partner",
                    ),
                    models.Index(
                        condition=models.Q(
                            ("deleted_at__isnull", True),
                            ("partner_id__isnull", True),
                            ("tenant_id__isnull", True),
                        ),
                        fields=["id"],
                        name="webhooks_endpoint_platform",
                    ),
                    models.Index(
                        condition=models.Q(("expires_at__isnull", False)),
                        fields=["expires_at"],
                        name="webhooks_endpoint_expiry",
                    ),
                    models.Index(
                        condition=models.Q(("external_id__isnull", False)),
                        fields=["external_id", "tenant_id"],
                        name="webhooks_endpoint_external",
                    ),
                ],
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            ("tenant_id__isnull", True), ("partner_id__isnull", True), _connector="OR"
                        ),
                        name="webhooks_endpoint_one_scope",
                    ),
                    models.CheckConstraint(
                        condition=models.Q(("max_in_flight__gte", 1)),
                        name="webhooks_endpoint_in_flight_positive",
                    ),
                ],
                "verbose_name": "webhook",
            },
        ),
        migrations.CreateModel(
            name="Event",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(max_length=64, unique=True)),
                ("type", models.CharField(max_length=128)),
                ("tenant_id", models.CharField(max_length=128, null=True)),
                ("partner_id", models.CharField(max_length=128, null=True)),
                ("identity_id", models.CharField(max_length=128, null=True)),
                ("owner_kind", models.CharField(max_length=64, null=True)),
                ("owner_id", models.CharField(max_length=128, null=True)),
                ("sequence", models.BigIntegerField(null=True)),
                ("subject", models.CharField(max_length=256, null=True)),
                ("environment", models.CharField(max_length=8)),
                ("occurred_at", models.DateTimeField()),
                ("recorded_at", models.DateTimeField()),
                ("expires_at", models.DateTimeField(null=True)),
                ("outbox_alias", models.CharField(max_length=64, null=True)),
                ("outbox_id", models.BigIntegerField(null=True)),
                ("body", models.BinaryField(null=True)),
                (
                    "about_endpoint_id",
                    models.BigIntegerField(help_text="Never delivered to this endpoint.", null=True),
                ),
                ("fanned_out_at", models.DateTimeField(null=True)),
                (
                    "fan_out_cursor",
                    models.BigIntegerField(
                        default=0, help_text="Last endpoint reached by an unfinished fan-out."
                    ),
                ),
                (
                    "replay_of",
                    models.BigIntegerField(
                        help_text="The primary key of the original event, if this is a replay with a new ID.",
                        null=True,
                    ),
                ),
                (
                    "replay",
                    models.TextField(
                        help_text="The `replay` field that is added to a copy's body.", null=True
                    ),
                ),
                ("channels", models.TextField(help_text="Separated by commas.", null=True)),
            ],
            options={
                "indexes": [
                    models.Index(
                        condition=models.Q(("fanned_out_at__isnull", True)),
                        fields=["id"],
                        name="webhooks_event_unfanned",
                    ),
                    models.Index(
                        condition=models.Q(
                            ("fanned_out_at__isnull", True),
                            models.Q(("type", "webhook.attempt_exhausted"), _negated=True),
                        ),
                        fields=["id"],
                        name="webhooks_event_unfanned_few",
                    ),
                    models.Index(fields=["tenant_id", "occurred_at", "id"], name="webhooks_event_by_tenant"),
                    models.Index(
                        condition=models.Q(("partner_id__isnull", False)),
                        fields=["partner_id", "occurred_at", "id"],
                        name="webhooks_event_by_partner",
                    ),
                    models.Index(
                        condition=models.Q(("environment", "test")),
                        fields=["tenant_id", "occurred_at", "id"],
                        name="webhooks_test_by_tenant",
                    ),
                    models.Index(
                        condition=models.Q(("environment", "test"), ("partner_id__isnull", False)),
                        fields=["partner_id", "occurred_at", "id"],
                        name="webhooks_test_by_partner",
                    ),
                    models.Index(
                        condition=models.Q(("replay_of__isnull", False)),
                        fields=["replay_of"],
                        name="webhooks_event_copies",
                    ),
                    models.Index(
                        webhooks_app.models.search_key.SearchKey("subject"),
                        models.F("tenant_id"),
                        condition=models.Q(("subject__isnull", False)),
                        name="webhooks_event_subject_key",
                    ),
                    models.Index(
                        webhooks_app.models.search_key.SearchKey("owner_id"),
                        models.F("tenant_id"),
                        condition=models.Q(("owner_id__isnull", False)),
                        name="webhooks_event_owner_key",
                    ),
                    models.Index(
                        webhooks_app.models.search_key.NumberSuffix("subject"),
                        models.F("tenant_id"),
                        condition=models.Q(
                            django.db.models.lookups.IsNull(
                                webhooks_app.models.search_key.NumberSuffix("subject"), False
                            )
                        ),
                        name="webhooks_event_subject_suffix",
                    ),
                    models.Index(
                        webhooks_app.models.search_key.NumberSuffix("owner_id"),
                        models.F("tenant_id"),
                        condition=models.Q(
                            django.db.models.lookups.IsNull(
                                webhooks_app.models.search_key.NumberSuffix("owner_id"), False
                            )
                        ),
                        name="webhooks_event_owner_suffix",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Delivery",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "state",
                    models.CharField(
                        choices=[
                            ("pending", "pending"),
                            ("delivered", "delivered"),
                            ("failed_permanent", "failed_permanent"),
                            ("exhausted", "exhausted"),
                            ("expired", "expired"),
                            ("window_exceeded", "window_exceeded"),
                            ("dead_lettered", "dead_lettered"),
                            ("cancelled", "cancelled"),
                        ],
                        default=webhooks_app.core.states.State["PENDING"],
                        max_length=16,
                    ),
                ),
                (
                    "priority",
                    models.SmallIntegerField(
                        choices=[(0, "Live"), (1, "Retry"), (2, "Bulk"), (3, "Ordered")], default=0
                    ),
                ),
                ("due_at", models.DateTimeField(null=True)),
                ("lease_token", models.UUIDField(null=True)),
                ("lease_until", models.DateTimeField(null=True)),
                ("attempts", models.PositiveIntegerField(default=0)),
                ("step", models.PositiveSmallIntegerField(default=0)),
                ("deferrals", models.PositiveSmallIntegerField(default=0)),
                ("lapses", models.PositiveSmallIntegerField(default=0)),
                ("position", models.BigIntegerField()),
                ("lane", models.CharField(max_length=200, null=True)),
                ("occurred_at", models.DateTimeField()),
                ("expires_at", models.DateTimeField(null=True)),
                ("last_error", models.CharField(default="", max_length=32)),
                ("first_delivered_at", models.DateTimeField(null=True)),
                ("created_at", models.DateTimeField()),
                ("finished_at", models.DateTimeField(null=True)),
                (
                    "endpoint",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="deliveries",
                        to="webhooks_app.endpoint",
                    ),
                ),
                (
                    "event",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="deliveries",
                        to="webhooks_app.event",
                    ),
                ),
                (
                    "started_at",
                    models.DateTimeField(
                        help_text="Start of the retry schedule (emit or replay time). Null means created_at.",
                        null=True,
                    ),
                ),
                (
                    "turn",
                    models.IntegerField(
                        help_text="Round-robin order between tenants at an endpoint that serves several.",
                        null=True,
                    ),
                ),
                (
                    "dead_letter",
                    models.TextField(
                        help_text="For a dead letter, where and why the original delivery failed, as JSON.",
                        null=True,
                    ),
                ),
                (
                    "batch",
                    models.UUIDField(
                        help_text="The lease that batched it for object storage. A batch is retried together.",
                        null=True,
                    ),
                ),
                (
                    "previously_failed_at",
                    models.DateTimeField(
                        help_text="When it failed permanently, set once it is replayed or resent successfully.",
                        null=True,
                    ),
                ),
            ],
            options={
                "verbose_name_plural": "deliveries",
                "indexes": [
                    models.Index(
                        condition=models.Q(("state", "pending")),
                        fields=["endpoint", "priority", "due_at", "id"],
                        name="webhooks_delivery_due",
                    ),
                    models.Index(
                        condition=models.Q(("lane__isnull", False), ("state", "pending")),
                        fields=["endpoint", "lane", "position"],
                        name="webhooks_delivery_lane",
                    ),
                    models.Index(
                        condition=models.Q(
                            (
                                "state__in",
                                [
                                    "cancelled",
                                    "dead_lettered",
                                    "exhausted",
                                    "expired",
                                    "failed_permanent",
                                    "window_exceeded",
                                ],
                            )
                        ),
                        fields=["endpoint", "event"],
                        name="webhooks_delivery_dead",
                    ),
                    models.Index(
                        condition=models.Q(("state", "pending"), ("turn__isnull", False)),
                        fields=["endpoint", "priority", "turn", "due_at", "id"],
                        name="webhooks_delivery_turn",
                    ),
                    models.Index(
                        condition=models.Q(
                            (
                                "state__in",
                                [
                                    "cancelled",
                                    "dead_lettered",
                                    "exhausted",
                                    "expired",
                                    "failed_permanent",
                                    "window_exceeded",
                                ],
                            )
                        ),
                        fields=["finished_at"],
                        name="webhooks_delivery_lost",
                    ),
                    models.Index(
                        condition=models.Q(("batch__isnull", False), ("state", "pending")),
                        fields=["endpoint", "batch"],
                        name="webhooks_delivery_batch",
                    ),
                    models.Index(
                        condition=models.Q(("previously_failed_at__isnull", False)),
                        fields=["first_delivered_at"],
                        name="webhooks_delivery_recovered",
                    ),
                ],
            },
        ),
        # PostgreSQL prefers the newer of two indexes with equal costs, so these keep their original order.
        migrations.AddIndex("delivery", models.Index(fields=["event"], name="webhooks_delivery_event")),
        migrations.AddConstraint(
            "delivery", models.UniqueConstraint(fields=("endpoint", "event"), name="webhooks_delivery_once")
        ),
        migrations.CreateModel(
            name="EndpointSecret",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("version", models.PositiveIntegerField()),
                ("scheme", models.TextField(default="v1")),
                ("sealed", models.TextField()),
                ("created_at", models.DateTimeField()),
                ("expires_at", models.DateTimeField(null=True)),
                ("last_used_at", models.DateTimeField(null=True)),
                (
                    "endpoint",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="secrets",
                        to="webhooks_app.endpoint",
                    ),
                ),
                ("public_key", models.CharField(max_length=200, null=True)),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(fields=("endpoint", "version"), name="webhooks_secret_version")
                ],
            },
        ),
        migrations.CreateModel(
            name="OutboxEntry",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("event_id", models.CharField(max_length=64, unique=True)),
                ("type", models.CharField(max_length=128)),
                ("owner_kind", models.CharField(max_length=64, null=True)),
                ("owner_id", models.CharField(max_length=128, null=True)),
                ("sequence", models.BigIntegerField(null=True)),
                ("tenant_id", models.CharField(max_length=128, null=True)),
                ("identity_id", models.CharField(max_length=128, null=True)),
                ("subject", models.CharField(max_length=256, null=True)),
                ("environment", models.CharField(max_length=8)),
                ("body", models.BinaryField()),
                ("occurred_at", models.DateTimeField()),
                ("recorded_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("expires_at", models.DateTimeField(null=True)),
                ("dispatched_at", models.DateTimeField(null=True)),
                ("failures", models.SmallIntegerField(default=0)),
                ("set_aside_at", models.DateTimeField(null=True)),
                (
                    "transaction_id",
                    models.BigIntegerField(
                        db_default=webhooks_app.models.event.TransactionId(), editable=False, null=True
                    ),
                ),
                (
                    "traceparent",
                    models.CharField(
                        help_text="The span that emitted it (W3C Trace Context), while TRACING is on.",
                        max_length=64,
                        null=True,
                    ),
                ),
                (
                    "attributes",
                    models.TextField(
                        help_text="A JSON object with the attributes that are not in the envelope.", null=True
                    ),
                ),
                ("channels", models.TextField(help_text="Separated by commas.", null=True)),
            ],
            options={
                "verbose_name_plural": "outbox entries",
                "indexes": [
                    models.Index(
                        condition=models.Q(("dispatched_at__isnull", True), ("set_aside_at__isnull", True)),
                        fields=["tenant_id", "id"],
                        name="webhooks_outbox_by_tenant",
                    ),
                    models.Index(
                        condition=models.Q(("set_aside_at__isnull", False)),
                        fields=["id"],
                        name="webhooks_outbox_set_aside",
                    ),
                ],
                "constraints": [
                    models.UniqueConstraint(
                        django.db.models.functions.comparison.Coalesce("tenant_id", models.Value("")),
                        models.F("owner_kind"),
                        models.F("owner_id"),
                        models.F("sequence"),
                        condition=models.Q(("owner_id__isnull", False)),
                        name="webhooks_outbox_owner_sequence",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="OwnerSequence",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "tenant_id",
                        "kind",
                        "owner_id",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("tenant_id", models.CharField(max_length=128)),
                ("kind", models.CharField(max_length=64)),
                ("owner_id", models.CharField(max_length=128)),
                ("last", models.BigIntegerField()),
            ],
        ),
        migrations.CreateModel(
            name="Partner",
            fields=[
                ("id", models.CharField(max_length=128, primary_key=True, serialize=False)),
                ("suspended_at", models.DateTimeField(blank=True, null=True)),
            ],
        ),
        migrations.CreateModel(
            name="PipelineLock",
            fields=[
                ("name", models.CharField(max_length=80, primary_key=True, serialize=False)),
                ("value", models.BigIntegerField(default=0)),
            ],
        ),
        migrations.CreateModel(
            name="Tenant",
            fields=[
                ("id", models.CharField(max_length=128, primary_key=True, serialize=False)),
                ("retention_days", models.PositiveSmallIntegerField(blank=True, null=True)),
                ("suspended_at", models.DateTimeField(blank=True, null=True)),
                (
                    "partner",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.PROTECT,
                        related_name="tenants",
                        to="webhooks_app.partner",
                    ),
                ),
            ],
        ),
        migrations.CreateModel(
            name="ApiKey",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(max_length=30, unique=True)),
                ("name", models.CharField(blank=True, default="", max_length=100)),
                ("sha256", models.CharField(max_length=64, unique=True)),
                (
                    "scope",
                    models.CharField(
                        choices=[("platform", "Platform"), ("partner", "Partner"), ("tenant", "Tenant")],
                        max_length=8,
                    ),
                ),
                ("scope_id", models.CharField(blank=True, max_length=128, null=True)),
                ("environment", models.CharField(default="live", max_length=8)),
                ("permissions", models.JSONField(default=list)),
                ("created_at", models.DateTimeField()),
                ("expires_at", models.DateTimeField(blank=True, null=True)),
                ("revoked_at", models.DateTimeField(blank=True, null=True)),
                ("last_used_at", models.DateTimeField(blank=True, null=True)),
            ],
            options={
                "verbose_name": "API key",
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            models.Q(("scope", "platform"), ("scope_id__isnull", True)),
                            models.Q(
                                models.Q(("scope", "platform"), _negated=True), ("scope_id__isnull", False)
                            ),
                            _connector="OR",
                        ),
                        name="webhooks_api_key_scope",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="AuditEntry",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(max_length=30, unique=True)),
                ("action", models.CharField(max_length=64)),
                ("actor_kind", models.CharField(max_length=16)),
                ("actor_id", models.CharField(max_length=128)),
                ("target_type", models.CharField(max_length=32)),
                ("target_id", models.CharField(max_length=128)),
                ("tenant_id", models.CharField(max_length=128, null=True)),
                ("partner_id", models.CharField(max_length=128, null=True)),
                ("request_id", models.CharField(default="", max_length=64)),
                ("details", models.JSONField(default=dict)),
                ("created_at", models.DateTimeField()),
            ],
            options={
                "verbose_name_plural": "audit entries",
                "indexes": [
                    models.Index(fields=["target_type", "target_id", "id"], name="webhooks_audit_target"),
                    models.Index(fields=["tenant_id", "id"], name="webhooks_audit_tenant"),
                    models.Index(
                        condition=models.Q(("partner_id__isnull", False)),
                        fields=["partner_id", "id"],
                        name="webhooks_audit_partner",
                    ),
                    models.Index(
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
                    models.Index(
                        condition=models.Q(("action", "webhook.disabled")),
                        fields=["created_at"],
                        name="webhooks_audit_disabled",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Attempt",
            fields=[
                ("id", models.UUIDField(primary_key=True, serialize=False)),
                ("event_id", models.CharField(max_length=64)),
                ("event_type", models.CharField(max_length=128)),
                ("number", models.PositiveIntegerField()),
                (
                    "trigger",
                    models.CharField(
                        choices=[
                            ("schedule", "Schedule"),
                            ("manual", "Manual"),
                            ("probe", "Probe"),
                            ("test", "Test"),
                            ("forged", "Forged"),
                        ],
                        max_length=8,
                    ),
                ),
                (
                    "status",
                    models.CharField(
                        choices=[
                            ("succeeded", "Succeeded"),
                            ("awaiting_receipt", "Awaiting Receipt"),
                            ("failed", "Failed"),
                            ("dead", "Dead"),
                        ],
                        max_length=16,
                    ),
                ),
                ("error", models.CharField(default="", max_length=32)),
                ("detail", models.CharField(default="", max_length=64)),
                ("http_status", models.PositiveSmallIntegerField(null=True)),
                ("duration_ms", models.PositiveIntegerField()),
                ("url", models.CharField(help_text="The URL without its query string.", max_length=2048)),
                ("target_ip", models.CharField(max_length=45, null=True)),
                ("body_sha256", models.BinaryField(null=True)),
                ("signature", models.TextField(default="")),
                ("reply_headers", models.JSONField(default=list)),
                ("reply_body", models.BinaryField(default=b"")),
                ("next_attempt_at", models.DateTimeField(null=True)),
                ("created_at", models.DateTimeField()),
                (
                    "delivery",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="attempt_rows",
                        to="webhooks_app.delivery",
                    ),
                ),
                (
                    "endpoint",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        related_name="attempts",
                        to="webhooks_app.endpoint",
                    ),
                ),
                (
                    "request_summary",
                    models.TextField(
                        help_text="The signed timestamp, the method and the names of the custom headers.",
                        null=True,
                    ),
                ),
                ("trace_id", models.CharField(max_length=32, null=True, verbose_name="trace ID")),
            ],
            options={
                "indexes": [models.Index(fields=["endpoint", "id"], name="webhooks_attempt_endpoint")],
                "constraints": [
                    models.UniqueConstraint(fields=("delivery", "number"), name="webhooks_attempt_number")
                ],
            },
        ),
        migrations.CreateModel(
            name="EndpointState",
            fields=[
                (
                    "endpoint",
                    models.OneToOneField(
                        on_delete=django.db.models.deletion.CASCADE,
                        primary_key=True,
                        related_name="state",
                        serialize=False,
                        to="webhooks_app.endpoint",
                    ),
                ),
                ("enabled", models.BooleanField(default=True)),
                (
                    "disabled_reason",
                    models.CharField(
                        choices=[
                            ("manual", "Manual"),
                            ("failing", "Failing"),
                            ("gone", "Gone"),
                            ("consumer", "Consumer"),
                            ("url_changed", "Url Changed"),
                            ("partner_changed", "Partner Changed"),
                            ("unverified", "Unverified"),
                            ("expired", "Expired"),
                        ],
                        max_length=16,
                        null=True,
                    ),
                ),
                ("disabled_at", models.DateTimeField(null=True)),
                ("paused_at", models.DateTimeField(null=True)),
                (
                    "hold_until",
                    models.DateTimeField(
                        help_text="The receiver asked for no requests until this time.", null=True
                    ),
                ),
                (
                    "window",
                    models.PositiveSmallIntegerField(default=4, help_text="The current concurrency limit."),
                ),
                ("starved", models.BooleanField(db_default=False, default=False)),
                ("consecutive_failures", models.PositiveIntegerField(default=0)),
                ("first_failure_at", models.DateTimeField(null=True)),
                ("last_failure_at", models.DateTimeField(null=True)),
                ("last_success_at", models.DateTimeField(null=True)),
                ("generation", models.PositiveIntegerField(default=1)),
                (
                    "woken_until",
                    models.DateTimeField(
                        help_text="A wake is on its way; nobody sends another until then.", null=True
                    ),
                ),
                (
                    "breaker",
                    models.CharField(
                        choices=[("closed", "Closed"), ("open", "Open"), ("half_open", "Half Open")],
                        db_default="closed",
                        default="closed",
                        max_length=9,
                    ),
                ),
                (
                    "breaker_at",
                    models.DateTimeField(help_text="When the circuit breaker last changed state.", null=True),
                ),
                (
                    "breaker_error",
                    models.CharField(
                        db_default="",
                        default="",
                        help_text="The error that opened the circuit breaker.",
                        max_length=32,
                    ),
                ),
                (
                    "breaker_successes",
                    models.PositiveSmallIntegerField(
                        db_default=0,
                        default=0,
                        help_text="Consecutive successes in the circuit breaker's current state.",
                    ),
                ),
                (
                    "dead_lettered",
                    models.BigIntegerField(
                        db_default=0, default=0, help_text="Deliveries that finished without being delivered."
                    ),
                ),
                ("delivered", models.BigIntegerField(db_default=0, default=0)),
                (
                    "failed",
                    models.BigIntegerField(
                        db_default=0, default=0, help_text="Failed attempts that were not retried."
                    ),
                ),
                (
                    "failing_from",
                    models.DateTimeField(
                        help_text="Start of the failure period for automatic disabling.", null=True
                    ),
                ),
                (
                    "health_warning",
                    models.CharField(db_default="", default="", help_text="An error code.", max_length=32),
                ),
                ("last_error", models.CharField(db_default="", default="", max_length=32)),
                (
                    "latency_ms",
                    models.PositiveIntegerField(help_text="Moving average of the response time.", null=True),
                ),
                (
                    "owner",
                    models.CharField(
                        db_default="",
                        default="",
                        help_text="For an ordered endpoint, the node that claimed it last.",
                        max_length=64,
                    ),
                ),
                ("owner_until", models.DateTimeField(help_text="When that node's claim expires.", null=True)),
                (
                    "probe_at",
                    models.DateTimeField(help_text="The earliest time for the next probe.", null=True),
                ),
                (
                    "probe_token",
                    models.UUIDField(help_text="The lease token of the current probe.", null=True),
                ),
                (
                    "probe_until",
                    models.DateTimeField(help_text="When the current probe is considered lost.", null=True),
                ),
                (
                    "retried",
                    models.BigIntegerField(
                        db_default=0, default=0, help_text="Failed attempts for which a retry was scheduled."
                    ),
                ),
                (
                    "tokens",
                    models.FloatField(
                        help_text="Remaining rate limit tokens. Null means a full burst.", null=True
                    ),
                ),
                ("tokens_at", models.DateTimeField(null=True)),
                (
                    "warnings",
                    models.PositiveSmallIntegerField(
                        db_default=0,
                        default=0,
                        help_text="Warnings issued during the current series of failures.",
                    ),
                ),
                (
                    "claims",
                    models.JSONField(
                        help_text="The expiry time and number of in-flight requests for each lease token.",
                        null=True,
                    ),
                ),
                (
                    "due_at",
                    models.DateTimeField(
                        help_text="No unleased delivery is due before this time. Null if none is scheduled.",
                        null=True,
                    ),
                ),
                (
                    "next_at",
                    models.DateTimeField(
                        help_text="When a worker should next poll this endpoint. Null if it is idle.",
                        null=True,
                    ),
                ),
                (
                    "held_from",
                    models.DateTimeField(
                        help_text="When the current pause or suspension first held a delivery.", null=True
                    ),
                ),
                (
                    "held_spans",
                    models.JSONField(
                        help_text="Earlier holds as Unix times. They do not count toward the retry window.",
                        null=True,
                    ),
                ),
                (
                    "warn_at",
                    models.DateTimeField(help_text="When the next failure warning is due.", null=True),
                ),
                (
                    "tested_at",
                    models.DateTimeField(help_text="When the last successful test started.", null=True),
                ),
                (
                    "ignored_at",
                    models.DateTimeField(
                        help_text="Failures that started before this time are not reported.", null=True
                    ),
                ),
            ],
            options={
                "indexes": [
                    models.Index(
                        condition=models.Q(("breaker", "closed"), _negated=True),
                        fields=["endpoint"],
                        name="webhooks_state_breaker",
                    ),
                    models.Index(
                        condition=models.Q(("next_at__isnull", False)),
                        fields=["next_at"],
                        name="webhooks_state_alarm",
                    ),
                    models.Index(
                        condition=models.Q(("warn_at__isnull", False)),
                        fields=["warn_at"],
                        name="webhooks_state_warn",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="IdempotencyRecord",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "caller",
                    models.CharField(
                        help_text="SHA-256 over the caller's kind, id and scope.", max_length=64
                    ),
                ),
                ("key", models.CharField(max_length=255)),
                ("method", models.CharField(max_length=8)),
                ("path", models.CharField(max_length=512)),
                (
                    "fingerprint",
                    models.CharField(
                        help_text="Keyed hash of the method, path, query and body.", max_length=64
                    ),
                ),
                (
                    "state",
                    models.CharField(
                        choices=[("in_progress", "In Progress"), ("completed", "Completed")],
                        default="in_progress",
                        max_length=12,
                    ),
                ),
                ("status", models.PositiveSmallIntegerField(null=True)),
                ("headers", models.JSONField(default=dict)),
                (
                    "body",
                    models.BinaryField(help_text="The response body, without one-time secrets.", null=True),
                ),
                ("started_at", models.DateTimeField()),
                ("expires_at", models.DateTimeField()),
            ],
            options={
                "indexes": [models.Index(fields=["expires_at"], name="webhooks_idempotency_expiry")],
                "constraints": [
                    models.UniqueConstraint(fields=("caller", "key"), name="webhooks_idempotency_once")
                ],
            },
        ),
        migrations.CreateModel(
            name="Job",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(editable=False, max_length=30, unique=True)),
                (
                    "kind",
                    models.CharField(
                        choices=[
                            ("recover", "Recover"),
                            ("bulk_retry", "Bulk Retry"),
                            ("erase", "Erase"),
                            ("hasten", "Hasten"),
                        ],
                        max_length=16,
                    ),
                ),
                (
                    "state",
                    models.CharField(
                        choices=[
                            ("queued", "Queued"),
                            ("running", "Running"),
                            ("succeeded", "Succeeded"),
                            ("failed", "Failed"),
                            ("cancelled", "Cancelled"),
                        ],
                        default="queued",
                        max_length=16,
                    ),
                ),
                ("tenant_id", models.CharField(max_length=128, null=True)),
                ("partner_id", models.CharField(max_length=128, null=True)),
                ("environment", models.CharField(max_length=8, null=True)),
                ("params", models.JSONField(default=dict)),
                ("actor_kind", models.CharField(max_length=32)),
                ("actor_id", models.CharField(max_length=150)),
                ("request_id", models.CharField(default="", max_length=64)),
                (
                    "total",
                    models.PositiveIntegerField(
                        help_text="The number of rows, counted when the job was created.", null=True
                    ),
                ),
                ("done", models.PositiveIntegerField(default=0)),
                ("skipped", models.PositiveIntegerField(default=0)),
                ("cursor", models.BigIntegerField(default=0)),
                ("error", models.CharField(default="", max_length=200)),
                (
                    "claimed_until",
                    models.DateTimeField(help_text="When the current worker's claim expires.", null=True),
                ),
                ("cancel_requested_at", models.DateTimeField(null=True)),
                ("created_at", models.DateTimeField()),
                ("started_at", models.DateTimeField(null=True)),
                ("finished_at", models.DateTimeField(null=True)),
                (
                    "endpoint",
                    models.ForeignKey(
                        db_constraint=False,
                        null=True,
                        on_delete=django.db.models.deletion.SET_NULL,
                        related_name="jobs",
                        to="webhooks_app.endpoint",
                    ),
                ),
            ],
            options={
                "indexes": [
                    models.Index(
                        condition=models.Q(("state__in", ["queued", "running"])),
                        fields=["id"],
                        name="webhooks_job_open",
                    ),
                    models.Index(fields=["tenant_id", "id"], name="webhooks_job_by_tenant"),
                    models.Index(fields=["partner_id", "id"], name="webhooks_job_by_partner"),
                ],
            },
        ),
        migrations.CreateModel(
            name="RateBucket",
            fields=[
                ("key", models.CharField(max_length=300, primary_key=True, serialize=False)),
                ("tokens", models.FloatField()),
                ("updated_at", models.DateTimeField()),
            ],
        ),
        migrations.CreateModel(
            name="Statistic",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "endpoint_id",
                        "at",
                        "event_type",
                        "outcome",
                        "error",
                        "http_status",
                        "latency",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("endpoint_id", models.BigIntegerField()),
                ("at", models.DateTimeField(help_text="The beginning of the minute or hour.")),
                ("event_type", models.CharField(max_length=128)),
                (
                    "outcome",
                    models.CharField(
                        choices=[("delivered", "Delivered"), ("retried", "Retried"), ("failed", "Failed")],
                        max_length=9,
                    ),
                ),
                ("error", models.CharField(help_text="The error code. Empty for a success.", max_length=32)),
                ("http_status", models.PositiveSmallIntegerField(help_text="0 if there was no response.")),
                ("latency", models.SmallIntegerField(help_text="The latency bucket (see `core.histogram`).")),
                ("count", models.BigIntegerField()),
                ("cancelled", models.BigIntegerField(db_default=0)),
                ("dead_lettered", models.BigIntegerField(db_default=0)),
                ("exhausted", models.BigIntegerField(db_default=0)),
                ("expired", models.BigIntegerField(db_default=0)),
                ("failed_permanent", models.BigIntegerField(db_default=0)),
                ("window_exceeded", models.BigIntegerField(db_default=0)),
                ("latency_count", models.BigIntegerField(null=True)),
                ("latency_sum_ms", models.BigIntegerField(null=True)),
            ],
            options={
                "indexes": [
                    models.Index(fields=["at"], name="webhooks_statistic_at"),
                    models.Index(
                        condition=models.Q(("outcome", "failed")),
                        fields=["at"],
                        name="webhooks_statistic_failed",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="Total",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "name", "label", blank=True, editable=False, primary_key=True, serialize=False
                    ),
                ),
                ("name", models.CharField(max_length=16)),
                ("label", models.CharField(max_length=32)),
                ("count", models.BigIntegerField()),
            ],
        ),
        migrations.CreateModel(
            name="Alert",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("place", models.CharField(max_length=8)),
                ("tenant_id", models.CharField(max_length=128, null=True)),
                ("partner_id", models.CharField(max_length=128, null=True)),
                ("cause", models.CharField(max_length=80)),
                ("since", models.DateTimeField()),
                (
                    "failing_at",
                    models.DateTimeField(
                        help_text="When a failure was last seen. Null if the alert is only about lost events.",
                        null=True,
                    ),
                ),
                (
                    "lost",
                    models.PositiveIntegerField(
                        default=0, help_text="Permanently failed events not yet reported."
                    ),
                ),
                ("told_at", models.DateTimeField(null=True)),
                (
                    "claimed_until",
                    models.DateTimeField(help_text="When the sending worker's claim expires.", null=True),
                ),
            ],
        ),
        migrations.CreateModel(
            name="ReceivedEvent",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(default="", max_length=64)),
                ("event_id", models.CharField(max_length=256)),
                ("received_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(fields=("source", "event_id"), name="webhooks_received_once")
                ],
                "indexes": [models.Index(fields=["received_at"], name="webhooks_received_at")],
            },
        ),
        migrations.CreateModel(
            name="Receipt",
            fields=[
                ("delivery_id", models.BigIntegerField(primary_key=True, serialize=False)),
                ("attempt_id", models.UUIDField()),
                ("body_sha256", models.BinaryField()),
                ("signed_at", models.BigIntegerField(help_text="The signed timestamp, as Unix time.")),
                ("signature", models.CharField(max_length=64)),
                ("received_at", models.DateTimeField()),
            ],
        ),
        migrations.CreateModel(
            name="Evidence",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("delivery_id", models.BigIntegerField()),
                ("event_id", models.CharField(max_length=64)),
                ("number", models.PositiveIntegerField()),
                ("entry", models.TextField()),
                (
                    "salt",
                    models.BinaryField(
                        help_text="Erased with the payload, because it could be used to confirm a guess.",
                        null=True,
                    ),
                ),
                ("hash", models.BinaryField()),
                ("created_at", models.DateTimeField()),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(fields=("delivery_id", "number"), name="webhooks_evidence_number")
                ],
                "indexes": [
                    models.Index(fields=["event_id"], name="webhooks_evidence_event"),
                    models.Index(fields=["created_at"], name="webhooks_evidence_age"),
                ],
            },
        ),
        migrations.CreateModel(
            name="InboundEvent",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("provider", models.CharField(help_text="The provider's name in the URL.", max_length=64)),
                ("tenant_id", models.CharField(default="", max_length=128)),
                (
                    "event_id",
                    models.CharField(
                        help_text="The provider's event ID, or a hash of the body.", max_length=256
                    ),
                ),
                ("type", models.CharField(max_length=128)),
                (
                    "body",
                    models.BinaryField(help_text="The raw request body. Null after an erasure.", null=True),
                ),
                ("headers", models.JSONField(default=dict)),
                (
                    "state",
                    models.CharField(
                        choices=[
                            ("pending", "Pending"),
                            ("processed", "Processed"),
                            ("ignored", "Ignored"),
                            ("failed", "Failed"),
                        ],
                        default="pending",
                        max_length=16,
                    ),
                ),
                ("attempts", models.PositiveIntegerField(default=0)),
                (
                    "repeats",
                    models.PositiveIntegerField(default=0, help_text="The number of duplicates received."),
                ),
                (
                    "next_at",
                    models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), null=True),
                ),
                ("claim", models.UUIDField(null=True)),
                ("error", models.CharField(default="", max_length=200)),
                ("received_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("finished_at", models.DateTimeField(null=True)),
                ("fingerprint", models.CharField(max_length=32, null=True)),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(
                        fields=("event_id", "provider", "tenant_id"), name="webhooks_inbound_once"
                    )
                ],
                "indexes": [
                    models.Index(
                        condition=models.Q(("state", "pending")),
                        fields=["next_at"],
                        name="webhooks_inbound_due",
                    ),
                    models.Index(fields=["received_at"], name="webhooks_inbound_age"),
                    models.Index(
                        condition=models.Q(("tenant_id", ""), _negated=True),
                        fields=["tenant_id", "id"],
                        name="webhooks_inbound_tenant",
                    ),
                ],
            },
        ),
        migrations.CreateModel(
            name="TopicSubscription",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("public_id", models.CharField(editable=False, max_length=30, unique=True)),
                ("url", models.CharField(max_length=2048)),
                (
                    "authentication",
                    models.JSONField(
                        help_text="Broker credentials and TLS certificates. Secrets are encrypted.", null=True
                    ),
                ),
                (
                    "start",
                    models.CharField(
                        choices=[("earliest", "Earliest"), ("latest", "Latest")],
                        default="latest",
                        max_length=8,
                    ),
                ),
                (
                    "event_type",
                    models.CharField(
                        help_text="The type for records that are not CloudEvents. If null, they are rejected.",
                        max_length=128,
                        null=True,
                    ),
                ),
                (
                    "tenant_id",
                    models.CharField(
                        help_text="The tenant of all events in the topic.", max_length=128, null=True
                    ),
                ),
                (
                    "tenant_attribute",
                    models.CharField(
                        help_text="The attribute of a CloudEvent that names its tenant.",
                        max_length=20,
                        null=True,
                    ),
                ),
                (
                    "environment",
                    models.CharField(
                        choices=[("live", "Live"), ("test", "Test")], default="live", max_length=8
                    ),
                ),
                ("enabled", models.BooleanField(default=True)),
                (
                    "positions",
                    models.JSONField(default=dict, help_text="The last record read from each partition."),
                ),
                (
                    "owner",
                    models.CharField(
                        default="",
                        help_text="The worker that most recently claimed the topic.",
                        max_length=64,
                    ),
                ),
                ("claim", models.UUIDField(null=True)),
                ("next_at", models.DateTimeField()),
                ("events", models.BigIntegerField(default=0, help_text="Records that became events.")),
                (
                    "repeats",
                    models.BigIntegerField(default=0, help_text="Duplicate records that were skipped."),
                ),
                ("refused", models.BigIntegerField(default=0)),
                (
                    "lag",
                    models.BigIntegerField(
                        help_text="Unread records in the topic. Null if unknown.", null=True
                    ),
                ),
                ("last_event_at", models.DateTimeField(null=True)),
                (
                    "error",
                    models.CharField(
                        default="",
                        help_text="The error that currently prevents reading the topic.",
                        max_length=80,
                    ),
                ),
                ("created_at", models.DateTimeField()),
                ("updated_at", models.DateTimeField()),
            ],
            options={
                "constraints": [
                    models.CheckConstraint(
                        condition=models.Q(
                            ("tenant_id__isnull", True), ("tenant_attribute__isnull", True), _connector="OR"
                        ),
                        name="webhooks_topic_one_tenant",
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="RefusedRecord",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                (
                    "record_id",
                    models.CharField(
                        help_text="The record's ID, or its partition and offset.", max_length=256
                    ),
                ),
                ("reason", models.CharField(max_length=200)),
                ("body", models.BinaryField(help_text="The first bytes of the body.")),
                ("size", models.PositiveIntegerField(help_text="The size of the full body in bytes.")),
                ("refused_at", models.DateTimeField()),
                (
                    "subscription",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="records",
                        to="webhooks_app.topicsubscription",
                    ),
                ),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(
                        fields=("subscription", "record_id"), name="webhooks_refused_once"
                    )
                ],
                "indexes": [models.Index(fields=["refused_at"], name="webhooks_refused_age")],
                "verbose_name": "rejected record",
            },
        ),
        migrations.CreateModel(
            name="Incident",
            fields=[
                (
                    "endpoint",
                    models.OneToOneField(
                        db_constraint=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        primary_key=True,
                        related_name="incident",
                        serialize=False,
                        to="webhooks_app.endpoint",
                    ),
                ),
                ("started_at", models.DateTimeField()),
                (
                    "failure",
                    models.JSONField(
                        help_text="The failed attempt that the latest email described.", null=True
                    ),
                ),
                ("notified_stage", models.CharField(default="", max_length=16)),
                ("notified_at", models.DateTimeField(null=True)),
                (
                    "claimed_until",
                    models.DateTimeField(help_text="When the sending worker's claim expires.", null=True),
                ),
            ],
        ),
        migrations.CreateModel(
            name="AwsExternalId",
            fields=[
                ("owner_digest", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("value", models.CharField(max_length=36)),
            ],
            options={
                "default_permissions": (),
            },
        ),
        RunDDL(finish_tables, migrations.RunPython.noop),
        # These columns stay in the table for the workers of version 0.1.0.
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RemoveField(model_name="endpointstate", name="starved"),
                migrations.RemoveField(model_name="endpointstate", name="woken_until"),
            ]
        ),
    ]

    def mutate_state(self, project_state, preserve=True):
        """Leave the state unchanged if the replaced migrations have already built it.

        To roll back to a replaced migration, Django loads both this migration and the ones that it replaces.
        """
        if (self.app_label, "endpoint") in project_state.models:
            return project_state.clone() if preserve else project_state
        return super().mutate_state(project_state, preserve)
