"""Models for API keys, the audit log, idempotency keys, partners and tenants."""

from datetime import timedelta

from django.core.exceptions import ValidationError
from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models import Q

from ..core.json import stored_json
from ..core.retries.rate import MAX_BURST, MAX_PER_SECOND, MIN_PER_SECOND
from .tolerant_json import TolerantJsonModel


class ApiKey(TolerantJsonModel):
    """A REST API key with its scope and permissions. The token is shown once, and only its hash is stored."""

    normalizers = {"permissions": stored_json.read_strings}

    class Scope(models.TextChoices):
        PLATFORM = "platform"
        PARTNER = "partner"
        TENANT = "tenant"

    id = models.BigAutoField(primary_key=True)
    public_id = models.CharField(max_length=30, unique=True)
    name = models.CharField(max_length=100, blank=True, default="")
    # The SHA-256 digest of the token.
    sha256 = models.CharField(max_length=64, unique=True)
    scope = models.CharField(max_length=8, choices=Scope)
    # The ID of the tenant or partner. It is null for the platform scope, which includes all tenants and
    # partners.
    scope_id = models.CharField(max_length=128, null=True, blank=True)
    environment = models.CharField(max_length=8, default="live")
    permissions = models.JSONField(default=list)
    created_at = models.DateTimeField()
    expires_at = models.DateTimeField(null=True, blank=True)
    revoked_at = models.DateTimeField(null=True, blank=True)
    last_used_at = models.DateTimeField(null=True, blank=True)
    # The actor that created a portal link, or the user of a personal link. They are null for an API key.
    creator_kind = models.CharField(max_length=16, null=True, blank=True)
    creator_id = models.CharField(max_length=128, null=True, blank=True)
    # With django-tenants, the schema of a personal link's user, if each schema has its own users.
    creator_schema = models.TextField(null=True, blank=True)
    is_personal = models.BooleanField(default=False, db_default=False)

    class Meta:
        verbose_name = "API key"
        constraints = [
            models.CheckConstraint(
                condition=Q(scope="platform", scope_id__isnull=True)
                | (~Q(scope="platform") & Q(scope_id__isnull=False)),
                name="webhooks_api_key_scope",
            ),
        ]

    def __str__(self) -> str:
        return self.public_id


# The audit entries that the app itself writes about endpoint health. An unstable receiver can cause any
# number of these entries, so they are pruned after RETENTION_DAYS instead of AUDIT_DAYS.
HEALTH_ENTRIES = models.Q(
    actor_kind="system",
    action__in=[
        "webhook.breaker_opened",
        "webhook.breaker_half_opened",
        "webhook.breaker_closed",
        "webhook.warned",
        "webhook.recovered",
    ],
)

DISABLE_ENTRIES = models.Q(action="webhook.disabled")


class AuditEntry(TolerantJsonModel):
    """An action by a user, an API key or the system. `details` never contains payloads or secrets.

    Two modules base decisions on entries: `actions.jobs.recover_all` (why a downtime began) and
    `pipeline.record.outages` (whether a dead endpoint was enabled, and whether a success was a resend). Add
    no more, because entries can be pruned. `ops.signatures` only quotes the time of a rotation, if it finds
    one.
    """

    normalizers = {"details": stored_json.read_object}

    id = models.BigAutoField(primary_key=True)
    public_id = models.CharField(max_length=30, unique=True)
    action = models.CharField(max_length=64)
    actor_kind = models.CharField(max_length=16)
    actor_id = models.CharField(max_length=128)
    target_type = models.CharField(max_length=32)
    target_id = models.CharField(max_length=128)
    tenant_id = models.CharField(max_length=128, null=True)
    partner_id = models.CharField(max_length=128, null=True)
    request_id = models.CharField(max_length=64, default="")
    details = models.JSONField(default=dict)
    created_at = models.DateTimeField()

    class Meta:
        verbose_name_plural = "audit entries"
        indexes = [
            models.Index(fields=["target_type", "target_id", "id"], name="webhooks_audit_target"),
            models.Index(fields=["tenant_id", "id"], name="webhooks_audit_tenant"),
            models.Index(
                fields=["partner_id", "id"],
                name="webhooks_audit_partner",
                condition=models.Q(partner_id__isnull=False),
            ),
            models.Index(fields=["created_at"], name="webhooks_audit_passing", condition=HEALTH_ENTRIES),
            models.Index(fields=["created_at"], name="webhooks_audit_disabled", condition=DISABLE_ENTRIES),
        ]

    def __str__(self) -> str:
        return f"{self.action} {self.target_id}"


class IdempotencyRecord(TolerantJsonModel):
    """The Idempotency-Key of an API request, and the response that is returned if the request is repeated.

    If the first request hangs, a repeated request can take over. It does so by updating `started_at` on the
    condition that the value has not changed, so that only one request succeeds.
    """

    normalizers = {"headers": stored_json.read_object}
    RETENTION_PERIOD = timedelta(days=30)

    class State(models.TextChoices):
        IN_PROGRESS = "in_progress"
        COMPLETED = "completed"

    id = models.BigAutoField(primary_key=True)
    caller = models.CharField(max_length=64, help_text="SHA-256 over the caller's kind, id and scope.")
    key = models.CharField(max_length=255)
    method = models.CharField(max_length=8)
    path = models.CharField(max_length=512)
    fingerprint = models.CharField(max_length=64, help_text="Keyed hash of the method, path, query and body.")
    state = models.CharField(max_length=12, choices=State, default=State.IN_PROGRESS)
    # The HTTP status of the response. `headers` and `body` also belong to the response.
    status = models.PositiveSmallIntegerField(null=True)
    headers = models.JSONField(default=dict)
    body = models.BinaryField(null=True, help_text="The response body, without one-time secrets.")
    started_at = models.DateTimeField()
    expires_at = models.DateTimeField()

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["caller", "key"], name="webhooks_idempotency_once"),
        ]
        indexes = [
            models.Index(fields=["expires_at"], name="webhooks_idempotency_expiry"),
        ]

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


class Partner(models.Model):
    """A reseller that manages several tenants.

    While a partner is suspended, nothing is sent to the partner's endpoints or to those of its tenants.
    """

    id = models.CharField(primary_key=True, max_length=128)
    suspended_at = models.DateTimeField(null=True, blank=True)

    def __str__(self) -> str:
        return self.id


class Tenant(models.Model):
    """A customer of your project.

    `retention_days` overrides the RETENTION_DAYS setting. `rate_per_second` and `rate_burst` override
    TENANT_RATE_LIMIT.
    """

    id = models.CharField(primary_key=True, max_length=128)
    partner = models.ForeignKey(
        Partner, null=True, blank=True, on_delete=models.PROTECT, related_name="tenants"
    )
    retention_days = models.PositiveSmallIntegerField(null=True, blank=True)
    rate_per_second = models.FloatField(
        "requests per second",
        null=True,
        blank=True,
        validators=[MinValueValidator(MIN_PER_SECOND), MaxValueValidator(MAX_PER_SECOND)],
        help_text="The combined rate to this tenant's endpoints. Leave blank to use TENANT_RATE_LIMIT.",
    )
    rate_burst = models.PositiveIntegerField(
        "burst",
        null=True,
        blank=True,
        validators=[MinValueValidator(1), MaxValueValidator(int(MAX_BURST))],
        help_text="The number of requests allowed immediately after an idle period. The default is the rate.",
    )
    suspended_at = models.DateTimeField(null=True, blank=True)
    # When `remove_tenant()` last removed the tenant's access and endpoints.
    removed_at = models.DateTimeField(null=True, editable=False)

    def __str__(self) -> str:
        return self.id

    def clean(self) -> None:
        """Reject a burst without a rate, because it would have no effect."""
        if self.rate_burst is not None and self.rate_per_second is None:
            raise ValidationError("A burst needs a number of requests per second.")
