"""The squashed migration's contents, written by `python -m scripts.fold_migrations`."""

import django.core.validators
import django.db.models.deletion
import django.db.models.functions.comparison
import django.db.models.functions.datetime
import django.db.models.lookups
from django.db import migrations, models

import webhooks_app.core.states
import webhooks_app.models.event
import webhooks_app.models.out_of_order
import webhooks_app.models.search_key

REPLACED = [
    "0001_initial",
    "0002_storage",
    "0003_policies_and_recovery",
    "0004_indexes_without_locks",
    "0005_dead_deliveries",
    "0006_hasten_jobs",
    "0007_test_events",
    "0008_alarms_and_indexes",
    "0009_partners_and_digests",
    "0010_no_samples_of_payloads",
    "0011_statistics",
    "0012_totals",
    "0013_alerts",
    "0014_traceparent",
    "0015_tests_ignored_and_copies",
    "0016_jobs_by_owner",
    "0017_signatures_and_formats",
    "0018_receipts",
    "0019_forged_tests",
    "0020_authentication",
    "0021_inbound_events",
    "0022_dead_letters",
    "0023_topics",
    "0024_batches",
    "0025_recovered_deliveries",
    "0026_final_state_counts",
    "0027_inbound_fingerprint",
    "0028_endpoint_external_id",
    "0029_incidents",
    "0030_aws_external_ids",
    "0031_search_keys",
    "0032_event_attributes",
    "0033_pin_snapshot_versions",
    "0034_latency_and_trace_ids",
    "0035_channels_and_filters",
    "0036_rejected_record_name",
    "0037_outbox_toast",
    "0038_search_suffixes",
    "0039_progress",
    "0040_past_downtimes",
    "0041_deferred_poll",
    "0042_email_retries",
    "0043_endpoint_name",
    "0044_broadcasts",
    "0045_delays",
    "0046_pull_endpoints",
    "0047_rows_and_erasures",
    "0048_repair_jobs",
    "0049_http_batches",
    "0050_stored_previews",
    "0051_idle_latency",
    "0052_tenant_rates",
    "0053_event_id_prefix",
    "0054_outbox_by_transaction",
    "0055_min_in_flight",
    "0056_event_body_bytes",
    "0057_history_indexes",
    "0058_drop_unused_columns",
    "0059_delete_stored_previews",
    "0060_link_creators",
    "0061_listener_calls",
    "0062_whole_rejected_records",
    "0063_handler_runs",
    "0064_inbound_accounts",
    "0065_offers",
    "0066_test_failed_at",
    "0067_erasure_by_person",
    "0068_telemetry",
]

OPERATIONS = [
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
            ("creator_kind", models.CharField(blank=True, max_length=16, null=True)),
            ("creator_id", models.CharField(blank=True, max_length=128, null=True)),
            ("is_personal", models.BooleanField(db_default=False, default=False)),
        ],
        options={
            "verbose_name": "API key",
            "constraints": [
                models.CheckConstraint(
                    condition=models.Q(
                        models.Q(("scope", "platform"), ("scope_id__isnull", True)),
                        models.Q(models.Q(("scope", "platform"), _negated=True), ("scope_id__isnull", False)),
                        _connector="OR",
                    ),
                    name="webhooks_api_key_scope",
                )
            ],
        },
    ),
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
                models.JSONField(blank=True, default=list, help_text="Secret values are stored encrypted."),
            ),
            ("max_in_flight", models.PositiveSmallIntegerField(default=100)),
            (
                "environment",
                models.CharField(choices=[("live", "Live"), ("test", "Test")], default="live", max_length=8),
            ),
            (
                "revision",
                models.PositiveIntegerField(
                    default=1, editable=False, help_text="Incremented on every change to invalidate caches."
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
                    blank=True, help_text='{"per_second": n, "burst": n}, or null for no limit.', null=True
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
                models.JSONField(blank=True, help_text="Key-value pairs for the owner's own use.", null=True),
            ),
            ("channels", models.JSONField(blank=True, null=True)),
            ("filter", models.JSONField(blank=True, null=True)),
            ("debounce", models.JSONField(blank=True, null=True)),
            ("pull_token_sha256", models.CharField(editable=False, max_length=64, null=True)),
            ("batch", models.JSONField(blank=True, null=True)),
            ("min_in_flight", models.PositiveSmallIntegerField(blank=True, null=True)),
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
                    condition=models.Q(("max_in_flight__gte", 1)), name="webhooks_endpoint_in_flight_positive"
                ),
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
        name="AwsExternalId",
        fields=[
            ("owner_digest", models.CharField(max_length=64, primary_key=True, serialize=False)),
            ("value", models.CharField(max_length=36)),
        ],
        options={
            "default_permissions": (),
        },
    ),
    migrations.CreateModel(
        name="DeferredEmail",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("endpoint_id", models.BigIntegerField(null=True)),
            ("audience", models.CharField(max_length=100)),
            ("recipients", models.JSONField()),
            ("content", models.JSONField()),
            ("created_at", models.DateTimeField()),
            ("due_at", models.DateTimeField()),
        ],
        options={
            "default_permissions": (),
        },
    ),
    migrations.CreateModel(
        name="DeferredPoll",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("endpoint_id", models.BigIntegerField()),
            ("due_at", models.DateTimeField()),
        ],
        options={
            "default_permissions": (),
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
                models.TextField(help_text="The `replay` field that is added to a copy's body.", null=True),
            ),
            ("channels", models.TextField(help_text="Separated by commas.", null=True)),
            ("deliver_at", models.DateTimeField(null=True)),
            ("cancelled_at", models.DateTimeField(null=True, verbose_name="canceled at")),
            ("row_key", models.CharField(max_length=32, null=True)),
            ("erased_at", models.DateTimeField(null=True)),
            ("body_bytes", models.IntegerField(null=True)),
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
                models.Index(
                    condition=models.Q(("deliver_at__isnull", False)),
                    fields=["deliver_at"],
                    name="webhooks_event_delayed",
                ),
                models.Index(
                    fields=["public_id"], name="webhooks_event_id_prefix", opclasses=["varchar_pattern_ops"]
                ),
                models.Index(
                    condition=models.Q(
                        webhooks_app.models.out_of_order.IsOutOfOrder(
                            "fanned_out_at", "occurred_at", "recorded_at"
                        )
                    ),
                    fields=["occurred_at", "recorded_at"],
                    name="webhooks_event_out_of_order",
                ),
                models.Index(
                    condition=models.Q(("identity_id__isnull", False)),
                    fields=["identity_id", "tenant_id"],
                    name="webhooks_event_by_identity",
                ),
            ],
        },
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
            "indexes": [
                models.Index(fields=["event_id"], name="webhooks_evidence_event"),
                models.Index(fields=["created_at"], name="webhooks_evidence_age"),
            ],
            "constraints": [
                models.UniqueConstraint(fields=("delivery_id", "number"), name="webhooks_evidence_number")
            ],
        },
    ),
    migrations.CreateModel(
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
    migrations.CreateModel(
        name="IdempotencyRecord",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            (
                "caller",
                models.CharField(help_text="SHA-256 over the caller's kind, id and scope.", max_length=64),
            ),
            ("key", models.CharField(max_length=255)),
            ("method", models.CharField(max_length=8)),
            ("path", models.CharField(max_length=512)),
            (
                "fingerprint",
                models.CharField(help_text="Keyed hash of the method, path, query and body.", max_length=64),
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
            ("body", models.BinaryField(help_text="The response body, without one-time secrets.", null=True)),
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
        name="InboundAccount",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("provider", models.CharField(max_length=64)),
            ("tenant_id", models.CharField(default="", max_length=128)),
            ("accepted_at", models.DateTimeField(null=True)),
            ("rejected_at", models.DateTimeField(null=True)),
            ("rejection_reason", models.CharField(default="", max_length=200)),
        ],
        options={
            "default_permissions": (),
            "constraints": [
                models.UniqueConstraint(fields=("provider", "tenant_id"), name="webhooks_inbound_account")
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
                models.CharField(help_text="The provider's event ID, or a hash of the body.", max_length=256),
            ),
            ("type", models.CharField(max_length=128)),
            ("body", models.BinaryField(help_text="The raw request body. Null after an erasure.", null=True)),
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
            ("started_at", models.DateTimeField(help_text="When the latest attempt started.", null=True)),
            ("handlers", models.JSONField(null=True)),
            ("unparsed_request", models.TextField(null=True)),
            ("traceparent", models.CharField(max_length=64, null=True)),
            ("tracestate", models.TextField(null=True)),
        ],
        options={
            "indexes": [
                models.Index(
                    condition=models.Q(("state", "pending")), fields=["next_at"], name="webhooks_inbound_due"
                ),
                models.Index(fields=["received_at"], name="webhooks_inbound_age"),
                models.Index(
                    condition=models.Q(("tenant_id", ""), _negated=True),
                    fields=["tenant_id", "id"],
                    name="webhooks_inbound_tenant",
                ),
                models.Index(
                    condition=models.Q(("unparsed_request__isnull", False)),
                    fields=["id"],
                    name="webhooks_inbound_unparsed",
                ),
            ],
            "constraints": [
                models.UniqueConstraint(
                    fields=("event_id", "provider", "tenant_id"), name="webhooks_inbound_once"
                )
            ],
        },
    ),
    migrations.CreateModel(
        name="ListenerCall",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("listener", models.TextField()),
            ("event_id", models.CharField(max_length=64)),
            ("endpoint_count", models.IntegerField()),
            ("created_at", models.DateTimeField()),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["event_id"], name="webhooks_call_by_event")],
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
            ("deliver_at", models.DateTimeField(null=True)),
            ("cancelled_at", models.DateTimeField(null=True)),
            ("row_key", models.CharField(max_length=32, null=True)),
            ("tracestate", models.TextField(null=True)),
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
                models.Index(
                    condition=models.Q(("dispatched_at__isnull", True), ("transaction_id__isnull", False)),
                    fields=["transaction_id"],
                    name="webhooks_outbox_by_transaction",
                ),
                models.Index(
                    condition=models.Q(("dispatched_at__isnull", False), ("tenant_id__isnull", False)),
                    fields=["tenant_id", "id"],
                    name="webhooks_outbox_fanned_out",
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
        name="RateBucket",
        fields=[
            ("key", models.CharField(max_length=300, primary_key=True, serialize=False)),
            ("tokens", models.FloatField()),
            ("updated_at", models.DateTimeField()),
        ],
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
        name="ReceivedEvent",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("source", models.CharField(default="", max_length=64)),
            ("event_id", models.CharField(max_length=256)),
            ("received_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
        ],
        options={
            "indexes": [models.Index(fields=["received_at"], name="webhooks_received_at")],
            "constraints": [
                models.UniqueConstraint(fields=("source", "event_id"), name="webhooks_received_once")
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
                    choices=[("earliest", "Earliest"), ("latest", "Latest")], default="latest", max_length=8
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
                    help_text="The attribute of a CloudEvent that names its tenant.", max_length=20, null=True
                ),
            ),
            (
                "environment",
                models.CharField(choices=[("live", "Live"), ("test", "Test")], default="live", max_length=8),
            ),
            ("enabled", models.BooleanField(default=True)),
            (
                "positions",
                models.JSONField(default=dict, help_text="The last record read from each partition."),
            ),
            (
                "owner",
                models.CharField(
                    default="", help_text="The worker that most recently claimed the topic.", max_length=64
                ),
            ),
            ("claim", models.UUIDField(null=True)),
            ("next_at", models.DateTimeField()),
            ("events", models.BigIntegerField(default=0, help_text="Records that became events.")),
            ("repeats", models.BigIntegerField(default=0, help_text="Duplicate records that were skipped.")),
            ("refused", models.BigIntegerField(default=0)),
            (
                "lag",
                models.BigIntegerField(help_text="Unread records in the topic. Null if unknown.", null=True),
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
            ("unread_since", models.DateTimeField(null=True)),
            ("retried_version", models.CharField(max_length=32, null=True)),
            ("retried_until", models.BigIntegerField(null=True)),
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
            ("duration_sum_ms", models.BigIntegerField(db_default=0)),
        ],
        options={
            "indexes": [
                models.Index(fields=["at"], name="webhooks_statistic_at"),
                models.Index(
                    condition=models.Q(("outcome", "failed")), fields=["at"], name="webhooks_statistic_failed"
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
        name="Downtime",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("since", models.DateTimeField()),
            ("until", models.DateTimeField()),
            ("last_event_id", models.BigIntegerField(help_text="The newest event when the period ended.")),
            (
                "endpoint",
                models.ForeignKey(
                    db_constraint=False,
                    on_delete=django.db.models.deletion.CASCADE,
                    related_name="downtimes",
                    to="webhooks_app.endpoint",
                ),
            ),
        ],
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
            ("consecutive_failures", models.PositiveIntegerField(default=0)),
            ("first_failure_at", models.DateTimeField(null=True)),
            ("last_failure_at", models.DateTimeField(null=True)),
            ("last_success_at", models.DateTimeField(null=True)),
            ("generation", models.PositiveIntegerField(default=1)),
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
            ("probe_at", models.DateTimeField(help_text="The earliest time for the next probe.", null=True)),
            ("probe_token", models.UUIDField(help_text="The lease token of the current probe.", null=True)),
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
                    help_text="When a worker should next poll this endpoint. Null if it is idle.", null=True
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
            ("warn_at", models.DateTimeField(help_text="When the next failure warning is due.", null=True)),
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
            (
                "dismissed_at",
                models.DateTimeField(
                    help_text="Events that were missed before this time are no longer counted.", null=True
                ),
            ),
            (
                "progress_at",
                models.DateTimeField(
                    help_text="When a request was last made, or a pause or suspension last held deliveries.",
                    null=True,
                ),
            ),
            (
                "blocked_at",
                models.DateTimeField(
                    help_text="When an error on the sender's side first prevented a request since then.",
                    null=True,
                ),
            ),
            ("polled_at", models.DateTimeField(help_text="When a consumer last pulled events.", null=True)),
            (
                "idle_latency_ms",
                models.PositiveIntegerField(
                    help_text="Moving average of the response time while no other request is open.", null=True
                ),
            ),
            ("offer_credit", models.SmallIntegerField(db_default=0, default=0)),
            (
                "test_failed_at",
                models.DateTimeField(
                    help_text="When a test or resend last failed, unless a test has succeeded since.",
                    null=True,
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
                models.JSONField(help_text="The failed attempt that the latest email described.", null=True),
            ),
            ("notified_stage", models.CharField(default="", max_length=16)),
            ("notified_at", models.DateTimeField(null=True)),
            (
                "claimed_until",
                models.DateTimeField(help_text="When the sending worker's claim expires.", null=True),
            ),
            ("unsent_stage", models.CharField(max_length=16, null=True)),
            ("unsent_since", models.DateTimeField(null=True)),
        ],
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
                        ("broadcast", "Broadcast"),
                        ("withdraw", "Withdraw"),
                        ("recover_all", "Recover All"),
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
            ("progress_at", models.DateTimeField(help_text="When a batch was last completed.", null=True)),
            ("payload", models.BinaryField(null=True)),
            ("superseded", models.IntegerField(db_default=0, default=0)),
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
                    choices=[(0, "Live"), (1, "Retry"), (2, "Bulk"), (3, "Ordered"), (4, "Delayed")],
                    default=0,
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
            ("delayed_until", models.DateTimeField(null=True)),
            ("debounce_key", models.CharField(max_length=32, null=True)),
            ("offered_at", models.DateTimeField(null=True)),
            ("max_offer_size", models.SmallIntegerField(null=True)),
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
                models.Index(
                    condition=models.Q(
                        ("first_delivered_at__isnull", True),
                        (
                            "state__in",
                            ["dead_lettered", "exhausted", "expired", "failed_permanent", "window_exceeded"],
                        ),
                    ),
                    fields=["endpoint", "finished_at", "occurred_at"],
                    name="webhooks_delivery_missed",
                ),
                models.Index(
                    condition=models.Q(("debounce_key__isnull", False)),
                    fields=["endpoint", "debounce_key", "state", "finished_at", "id"],
                    name="webhooks_delivery_debounce",
                ),
            ],
        },
    ),
    migrations.AddIndex(
        model_name="delivery",
        index=models.Index(fields=["event"], name="webhooks_delivery_event"),
    ),
    migrations.AddConstraint(
        model_name="delivery",
        constraint=models.UniqueConstraint(fields=("endpoint", "event"), name="webhooks_delivery_once"),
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
            (
                "rate_burst",
                models.PositiveIntegerField(
                    blank=True,
                    help_text="The number of requests allowed immediately after an idle period. The default is the rate.",
                    null=True,
                    validators=[
                        django.core.validators.MinValueValidator(1),
                        django.core.validators.MaxValueValidator(1000000),
                    ],
                    verbose_name="burst",
                ),
            ),
            (
                "rate_per_second",
                models.FloatField(
                    blank=True,
                    help_text="The combined rate to this tenant's endpoints. Leave blank to use TENANT_RATE_LIMIT.",
                    null=True,
                    validators=[
                        django.core.validators.MinValueValidator(0.001),
                        django.core.validators.MaxValueValidator(100000.0),
                    ],
                    verbose_name="requests per second",
                ),
            ),
        ],
    ),
    migrations.CreateModel(
        name="RefusedRecord",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            (
                "record_id",
                models.CharField(help_text="The record's ID, or its partition and offset.", max_length=256),
            ),
            ("reason", models.CharField(max_length=200)),
            ("body", models.BinaryField()),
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
            ("code", models.CharField(max_length=20, null=True)),
            ("envelope", models.TextField(null=True)),
            ("tenant_id", models.CharField(max_length=128, null=True)),
            ("identity_id", models.CharField(max_length=128, null=True)),
            ("subject", models.CharField(max_length=256, null=True)),
            ("owner_kind", models.CharField(max_length=64, null=True)),
            ("owner_id", models.CharField(max_length=128, null=True)),
        ],
        options={
            "verbose_name": "rejected record",
            "indexes": [
                models.Index(fields=["refused_at"], name="webhooks_refused_age"),
                models.Index(
                    condition=models.Q(("envelope__isnull", False)),
                    fields=["subscription", "id"],
                    name="webhooks_refused_whole",
                ),
            ],
            "constraints": [
                models.UniqueConstraint(fields=("subscription", "record_id"), name="webhooks_refused_once")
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
            ("batch_id", models.UUIDField(null=True)),
            ("batch_size", models.SmallIntegerField(null=True)),
            ("batch_position", models.SmallIntegerField(null=True)),
        ],
        options={
            "indexes": [
                models.Index(fields=["endpoint", "id"], name="webhooks_attempt_endpoint"),
                models.Index(
                    condition=models.Q(("batch_id__isnull", False)),
                    fields=["batch_id"],
                    name="webhooks_attempt_batch",
                ),
            ],
            "constraints": [
                models.UniqueConstraint(fields=("delivery", "number"), name="webhooks_attempt_number")
            ],
        },
    ),
]
