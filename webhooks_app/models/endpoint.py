"""Models for an endpoint's configuration, runtime state and signing keys."""

from collections import defaultdict
from collections.abc import Iterable
from urllib.parse import urlsplit

from django.db import models
from django.db.models import Q
from django.utils.translation import gettext

from ..core.batches import read_batch
from ..core.events.versions import PinnedVersions, read_pinned_versions
from ..core.json import stored_json
from ..core.matching.debounce import read_debounce
from ..core.pull import NOT_POLLED, PULL
from ..core.retries.breaker import BreakerSnapshot
from ..core.retries.health import FailureStreak
from ..event_types import list_versioned_types
from .tolerant_json import TolerantJsonModel


class Endpoint(TolerantJsonModel):
    """A URL that is registered to receive events. The REST API calls it a webhook.

    The endpoint's owner is a tenant or a partner. If neither is set, the owner is the platform, which means
    the project's own organization.
    """

    normalizers = {
        "events": stored_json.read_strings,
        "identity_ids": stored_json.read_optional_strings,
        "channels": stored_json.read_optional_strings,
        "policy_overrides": stored_json.read_object,
        "headers": stored_json.read_headers,
        "rate_limit": stored_json.read_rate,
        "debounce": read_debounce,
        "batch": read_batch,
        "formats": stored_json.read_optional_formats,
        "authentication": stored_json.read_authentication,
    }

    # The reverse relation of `EndpointState.endpoint`, which type checkers do not find without a plugin.
    state: EndpointState
    # The display name of the tenant or partner, set by `tenancy.attach_owner_names`.
    owner_name = ""
    # Whether another endpoint in the same list would have the same name, set by `mark_namesakes`.
    has_namesake = False
    # What narrowing the subscription has canceled, set by `endpoints.update()` and `update_or_create()`.
    cancelled_deliveries = 0
    cancellation_job_id: str | None = None

    class Environment(models.TextChoices):
        LIVE = "live"
        TEST = "test"

    class Method(models.TextChoices):
        POST = "POST"
        PUT = "PUT"
        PATCH = "PATCH"

    class Ordering(models.TextChoices):
        NONE = "none"
        FIFO = "fifo"
        SUBJECT = "subject"

    id = models.BigAutoField(primary_key=True)
    public_id = models.CharField(max_length=30, unique=True, editable=False)
    tenant_id = models.CharField(max_length=128, null=True, blank=True)
    partner_id = models.CharField(max_length=128, null=True, blank=True)
    # The ID of the partner that configured this endpoint.
    chosen_by_partner = models.CharField(
        max_length=128,
        null=True,
        editable=False,
        help_text="The partner that chose the destination. Null if the tenant or an operator chose it.",
    )
    # The type of destination, such as `https` or `kafka`.
    kind = models.CharField(max_length=16, default="https", editable=False)
    url = models.CharField(max_length=2048)
    sealed_url = models.TextField(
        null=True, editable=False, help_text="The encrypted URL, if it is secret. `url` is then masked."
    )
    # The hash of a pull endpoint's token.
    pull_token_sha256 = models.CharField(max_length=64, null=True, editable=False)
    external_id = models.CharField(
        max_length=256, null=True, blank=True, help_text="The webhook's ID in another system."
    )
    metadata = models.JSONField(null=True, blank=True, help_text="Key-value pairs for the owner's own use.")
    method = models.CharField(max_length=5, choices=Method, default=Method.POST)
    description = models.CharField(max_length=500, blank=True, default="")
    # The event types and patterns that the endpoint subscribes to.
    events = models.JSONField(default=list)
    identity_ids = models.JSONField(null=True, blank=True)
    channels = models.JSONField(null=True, blank=True)
    # Conditions that an event's data must meet for the event to be sent to this endpoint.
    filter = models.JSONField(null=True, blank=True)
    policy = models.CharField(max_length=64, default="standard")
    policy_overrides = models.JSONField(default=dict, blank=True)
    headers = models.JSONField(default=list, blank=True, help_text="Secret values are stored encrypted.")
    # The maximum number of concurrent requests.
    max_in_flight = models.PositiveSmallIntegerField(default=100)
    # The number of concurrent requests that the receiver is known to handle.
    min_in_flight = models.PositiveSmallIntegerField(null=True, blank=True)
    ordering = models.CharField(
        max_length=8, choices=Ordering, default=Ordering.NONE, db_default=Ordering.NONE.value
    )
    debounce = models.JSONField(null=True, blank=True)
    batch = models.JSONField(null=True, blank=True)
    rate_limit = models.JSONField(
        null=True, blank=True, help_text='{"per_second": n, "burst": n}, or null for no limit.'
    )
    formats = models.JSONField(
        null=True,
        editable=False,
        help_text="Payload formats with their start times, newest first. Null means the default envelope.",
    )
    expires_at = models.DateTimeField(null=True, help_text="When the webhook is disabled automatically.")
    receipts = models.BooleanField(
        null=True, help_text="Count an event as delivered only after the receiver sends a signed receipt."
    )
    authentication = models.JSONField(
        null=True, help_text="Client certificate, CA certificates, OAuth or login. Secrets are encrypted."
    )
    # The public ID of the endpoint that events are forwarded to when their delivery to this endpoint has
    # failed.
    dead_letter_to = models.CharField(
        max_length=30, null=True, help_text="The webhook that receives this one's permanently failed events."
    )
    environment = models.CharField(max_length=8, choices=Environment, default=Environment.LIVE)
    revision = models.PositiveIntegerField(
        default=1, editable=False, help_text="Incremented on every change to invalidate caches."
    )
    # Database transaction snapshots (see `Dialect.snapshot_sql`). They are unrelated to the `snapshot`
    # payload mode.
    snapshots = models.JSONField(
        null=True,
        editable=False,
        help_text="Each outbox's transaction snapshot at creation. Only later events are sent.",
    )
    deleted_at = models.DateTimeField(null=True, editable=False)
    created_at = models.DateTimeField(editable=False)
    updated_at = models.DateTimeField(editable=False)

    class Meta:
        constraints = [
            models.CheckConstraint(
                condition=Q(tenant_id__isnull=True) | Q(partner_id__isnull=True),
                name="webhooks_endpoint_one_scope",
            ),
            models.CheckConstraint(
                condition=Q(max_in_flight__gte=1), name="webhooks_endpoint_in_flight_positive"
            ),
        ]
        indexes = [
            models.Index(
                fields=["tenant_id", "id"],
                name="webhooks_endpoint_tenant",
                condition=Q(deleted_at__isnull=True, tenant_id__isnull=False),
            ),
            models.Index(
                fields=["partner_id", "id"],
                name="webhooks_endpoint_partner",
                condition=Q(deleted_at__isnull=True, partner_id__isnull=False),
            ),
            models.Index(
                fields=["id"],
                name="webhooks_endpoint_platform",
                condition=Q(deleted_at__isnull=True, tenant_id__isnull=True, partner_id__isnull=True),
            ),
            models.Index(
                fields=["expires_at"],
                name="webhooks_endpoint_expiry",
                condition=Q(expires_at__isnull=False),
            ),
            models.Index(
                fields=["external_id", "tenant_id"],
                name="webhooks_endpoint_external",
                condition=Q(external_id__isnull=False),
            ),
        ]

    def __str__(self) -> str:
        return self.public_id

    @property
    def default_name(self) -> str:
        """The host name or broker destination. An HTTP URL's path is omitted, because it can be secret."""
        if self.pull:
            return gettext("Pull endpoint")
        return (urlsplit(self.url).hostname or "") if self.kind == "https" else self.url.partition("://")[2]

    @property
    def scope(self) -> str:
        """The type of owner: `tenant`, `partner` or `platform`."""
        if self.tenant_id is not None:
            return "tenant"
        return "partner" if self.partner_id is not None else "platform"

    @property
    def pull(self) -> bool:
        """Whether consumers pull the events. Such an endpoint has an empty `url`."""
        return self.kind == PULL

    @property
    def format(self) -> str:
        """The payload format for new events."""
        return self.formats[0]["format"] if self.formats else "envelope"

    @property
    def source(self) -> str:
        """The CloudEvents `source` attribute for new events."""
        return self.formats[0]["source"] if self.formats else ""

    @property
    def api_version(self) -> str | None:
        """The API version that the endpoint is pinned to, or None if it follows the current one."""
        pinned = self.pinned_versions
        return pinned.api if pinned and pinned.types is None else None

    @property
    def pinned_versions(self) -> PinnedVersions | None:
        """The payload versions that the endpoint is pinned to, or None if it follows the current ones."""
        entry = self.formats[0] if self.formats else {}
        return read_pinned_versions(entry)

    @property
    def event_versions(self) -> dict[str, int]:
        """The version of new events, for each subscribed type that has several."""
        pinned = self.pinned_versions
        return {
            definition.name: definition.get_sent_version(pinned)
            for definition in list_versioned_types(self.events)
        }

    @property
    def payload_mode(self) -> str:
        """How much data is sent for new events: `thin`, `fat` or `snapshot`."""
        return self.formats[0]["payload_mode"] if self.formats else "thin"

    @property
    def fields(self) -> list[str]:
        """The field paths included in `snapshot` mode."""
        return self.formats[0]["fields"] if self.formats else []

    @property
    def acknowledged_fields(self) -> list[str]:
        """The personal fields that the owner has opted in to, each as `event_type:path`."""
        return self.formats[0]["acknowledged_fields"] if self.formats else []


# A filter on EndpointState for unproven endpoints, which have failed and have never succeeded at their
# current URL. Nothing shows that the receiver wants the events, so UNPROVEN_RATE_LIMIT applies.
UNPROVEN = models.Q(last_success_at=None) & (models.Q(retried__gt=0) | models.Q(failed__gt=0))

# A test has succeeded, and no test or resend has failed since.
_TESTED = models.Q(state__tested_at__isnull=False) & (
    models.Q(state__test_failed_at=None) | models.Q(state__tested_at__gt=models.F("state__test_failed_at"))
)

# A filter on Endpoint for the endpoints whose latest attempt failed, unless a test event has succeeded since.
# The UI and alerts use this filter. The circuit breaker and automatic disabling do not take test events into
# account.
FAILING = models.Q(state__consecutive_failures__gt=0) & ~(
    _TESTED & models.Q(state__tested_at__gt=models.F("state__last_failure_at"))
)


# A filter on Endpoint that matches `EndpointState.has_worked`.
WORKED = models.Q(state__last_success_at__gte=models.F("state__last_failure_at")) | (
    models.Q(state__last_failure_at=None) & (models.Q(state__last_success_at__isnull=False) | _TESTED)
)


# A filter on Endpoint for the failing endpoints that an operator has chosen to ignore. Such an endpoint is
# reported again only if it recovers and then starts to fail again.
IGNORED = FAILING & models.Q(state__ignored_at__gte=models.F("state__first_failure_at"))


def mark_namesakes(endpoints: Iterable[Endpoint]) -> None:
    """Set `has_namesake` on the endpoints without a description whose owner and default name are the same."""
    groups = defaultdict(list)
    for endpoint in endpoints:
        if not endpoint.description:
            groups[endpoint.tenant_id, endpoint.partner_id, endpoint.default_name].append(endpoint)
    for group in groups.values():
        if len({endpoint.pk for endpoint in group}) > 1:
            for endpoint in group:
                endpoint.has_namesake = True


class EndpointState(models.Model):
    """An endpoint's scheduling and health state, written by the delivery pipeline.

    Workers lock this row before they claim any of the endpoint's deliveries.
    """

    class DisabledReason(models.TextChoices):
        MANUAL = "manual"
        FAILING = "failing"
        # The receiver responded with 410 Gone.
        GONE = "gone"
        # The receiver responded with the header `webhook-delivery: disable`.
        CONSUMER = "consumer"
        URL_CHANGED = "url_changed"
        # The tenant left the partner that configured the endpoint.
        PARTNER_CHANGED = "partner_changed"
        # The new endpoint has not passed the test that URL_PROOF requires.
        UNVERIFIED = "unverified"
        EXPIRED = "expired"

    class Breaker(models.TextChoices):
        CLOSED = "closed"
        OPEN = "open"
        HALF_OPEN = "half_open"

    endpoint = models.OneToOneField(
        Endpoint, primary_key=True, on_delete=models.CASCADE, related_name="state"
    )
    enabled = models.BooleanField(default=True)
    disabled_reason = models.CharField(max_length=16, null=True, choices=DisabledReason)
    disabled_at = models.DateTimeField(null=True)
    paused_at = models.DateTimeField(null=True)
    held_from = models.DateTimeField(
        null=True, help_text="When the current pause or suspension first held a delivery."
    )
    # The start of the pause of all sending, if a worker has found that only this holds the deliveries.
    sending_paused_at = models.DateTimeField(null=True)
    held_spans = models.JSONField(
        null=True,
        help_text="Earlier holds as Unix times. They do not count toward the retry window.",
    )
    hold_until = models.DateTimeField(
        null=True, help_text="The receiver asked for no requests until this time."
    )
    window = models.PositiveSmallIntegerField(default=4, help_text="The current concurrency limit.")
    consecutive_failures = models.PositiveIntegerField(default=0)
    first_failure_at = models.DateTimeField(null=True)
    last_failure_at = models.DateTimeField(null=True)
    last_success_at = models.DateTimeField(null=True)
    tested_at = models.DateTimeField(null=True, help_text="When the last successful test started.")
    test_failed_at = models.DateTimeField(
        null=True, help_text="When a test or resend last failed, unless a test has succeeded since."
    )
    polled_at = models.DateTimeField(null=True, help_text="When a consumer last pulled events.")
    # Lets the offers of a pull endpoint grow again after timeouts. See `core.pull`.
    offer_credit = models.SmallIntegerField(default=0, db_default=0)
    ignored_at = models.DateTimeField(
        null=True, help_text="Failures that started before this time are not reported."
    )
    dismissed_at = models.DateTimeField(
        null=True, help_text="Events that were missed before this time are no longer counted."
    )
    # When the subscription was last narrowed or not fully applied. See `pipeline.deliveries.unsubscribed`.
    narrowed_at = models.DateTimeField(null=True)
    # When the subscription was last widened, which explains why earlier events have no delivery.
    widened_at = models.DateTimeField(null=True)
    progress_at = models.DateTimeField(
        null=True, help_text="When a request was last made, or a pause or suspension last held deliveries."
    )
    blocked_at = models.DateTimeField(
        null=True, help_text="When an error on the sender's side first prevented a request since then."
    )
    # A counter that increases when the endpoint's health is reset, such as after a URL change. The results of
    # requests that started in an earlier generation do not affect the endpoint's health.
    generation = models.PositiveIntegerField(default=1)
    failing_from = models.DateTimeField(
        null=True, help_text="Start of the failure period for automatic disabling."
    )
    warnings = models.PositiveSmallIntegerField(
        default=0, db_default=0, help_text="Warnings issued during the current series of failures."
    )
    warn_at = models.DateTimeField(null=True, help_text="When the next failure warning is due.")
    health_warning = models.CharField(max_length=32, default="", db_default="", help_text="An error code.")
    last_error = models.CharField(max_length=32, default="", db_default="")
    latency_ms = models.PositiveIntegerField(null=True, help_text="Moving average of the response time.")
    idle_latency_ms = models.PositiveIntegerField(
        null=True, help_text="Moving average of the response time while no other request is open."
    )
    breaker = models.CharField(
        max_length=9, choices=Breaker, default=Breaker.CLOSED, db_default=Breaker.CLOSED.value
    )
    breaker_at = models.DateTimeField(null=True, help_text="When the circuit breaker last changed state.")
    breaker_error = models.CharField(
        max_length=32, default="", db_default="", help_text="The error that opened the circuit breaker."
    )
    breaker_successes = models.PositiveSmallIntegerField(
        default=0, db_default=0, help_text="Consecutive successes in the circuit breaker's current state."
    )
    probe_at = models.DateTimeField(null=True, help_text="The earliest time for the next probe.")
    probe_token = models.UUIDField(null=True, help_text="The lease token of the current probe.")
    probe_until = models.DateTimeField(null=True, help_text="When the current probe is considered lost.")
    tokens = models.FloatField(null=True, help_text="Remaining rate limit tokens. Null means a full burst.")
    # When `tokens` was last computed.
    tokens_at = models.DateTimeField(null=True)
    # The name of a worker process (see `conf.node_name()`). It is unrelated to the endpoint's owner.
    owner = models.CharField(
        max_length=64,
        default="",
        db_default="",
        help_text="For an ordered endpoint, the node that claimed it last.",
    )
    owner_until = models.DateTimeField(null=True, help_text="When that node's claim expires.")
    delivered = models.BigIntegerField(default=0, db_default=0)
    retried = models.BigIntegerField(
        default=0, db_default=0, help_text="Failed attempts for which a retry was scheduled."
    )
    failed = models.BigIntegerField(
        default=0, db_default=0, help_text="Failed attempts that were not retried."
    )
    # Despite its name, this counter is not limited to deliveries in the state `dead_lettered`.
    dead_lettered = models.BigIntegerField(
        default=0, db_default=0, help_text="Deliveries that finished without being delivered."
    )
    claims = models.JSONField(
        null=True, help_text="The expiry time and number of in-flight requests for each lease token."
    )
    due_at = models.DateTimeField(
        null=True, help_text="No unleased delivery is due before this time. Null if none is scheduled."
    )
    next_at = models.DateTimeField(
        null=True, help_text="When a worker should next poll this endpoint. Null if it is idle."
    )

    class Meta:
        indexes = [
            models.Index(
                fields=["next_at"], name="webhooks_state_alarm", condition=models.Q(next_at__isnull=False)
            ),
            models.Index(
                fields=["endpoint"], name="webhooks_state_breaker", condition=~models.Q(breaker="closed")
            ),
            models.Index(
                fields=["warn_at"], name="webhooks_state_warn", condition=models.Q(warn_at__isnull=False)
            ),
        ]

    def __str__(self) -> str:
        return f"state of endpoint {self.endpoint_id}"

    @property
    def paused(self) -> bool:
        """Whether the endpoint is paused."""
        return self.paused_at is not None

    @property
    def is_suspended(self) -> bool:
        """Whether workers hold the deliveries because the endpoint's owner is suspended.

        Both kinds of pause and a failed lookup of the owner set `held_from` too.
        """
        has_other_cause = self.paused or self.sending_paused_at or self.blocked_at
        return self.held_from is not None and not has_other_cause

    @property
    def is_held_by_sending_pause(self) -> bool:
        """Whether workers hold the deliveries only because all sending is paused."""
        return self.held_from is not None and self.sending_paused_at is not None and not self.paused

    @property
    def is_not_polled(self) -> bool:
        """Whether this is an active pull endpoint that no consumer has polled for PULL_IDLE_MINUTES."""
        return self.health_warning == NOT_POLLED and self.enabled and not self.paused

    @property
    def is_failing(self) -> bool:
        """Whether the latest attempt failed and no test has succeeded since. Matches the FAILING filter."""
        return self.consecutive_failures > 0 and not self.has_passed_test

    @property
    def has_passed_test(self) -> bool:
        """Whether a test has succeeded, and no attempt, test or resend has failed since."""
        tested_at = self.tested_at
        failures = filter(None, (self.last_failure_at, self.test_failed_at))
        return tested_at is not None and all(tested_at > failed_at for failed_at in failures)

    @property
    def has_worked(self) -> bool:
        """Whether a success counts as proof that the receiver accepts events. Matches the WORKED filter.

        Once a real event has failed, only a delivery counts, because a receiver can accept tests and reject
        real events. Enabling the endpoint or changing its URL proves nothing.
        """
        if self.last_failure_at is None:
            return self.last_success_at is not None or self.has_passed_test
        return self.last_success_at is not None and self.last_success_at >= self.last_failure_at

    @property
    def is_working(self) -> bool:
        """Whether pages, the API and emails may call the endpoint working, unless it is stopped."""
        return self.has_worked and not self.is_failing

    @property
    def has_passed_only_test(self) -> bool:
        """Whether a test has succeeded since the last real event failed, but no delivery has."""
        return self.has_passed_test and not self.has_worked

    @property
    def has_failed_last(self) -> bool:
        """Whether no request has succeeded since the last failed attempt, not even a test."""
        has_succeeded = self.has_worked or self.has_passed_test
        return self.is_failing or (self.last_failure_at is not None and not has_succeeded)

    @property
    def is_ignored(self) -> bool:
        """Whether an operator is ignoring the endpoint's current failures. Matches the IGNORED filter."""
        ignored_at, failing_since = self.ignored_at, self.first_failure_at
        return (
            self.is_failing
            and ignored_at is not None
            and failing_since is not None
            and ignored_at >= failing_since
        )

    @property
    def health(self) -> FailureStreak:
        """The failure history that determines whether the endpoint is disabled automatically."""
        return FailureStreak(
            self.consecutive_failures, self.first_failure_at, self.last_failure_at, self.failing_from
        )

    @property
    def breaker_snapshot(self) -> BreakerSnapshot:
        """The state of the circuit breaker."""
        return BreakerSnapshot(
            self.breaker, self.breaker_at, self.breaker_error, self.breaker_successes, self.probe_at
        )

    @breaker_snapshot.setter
    def breaker_snapshot(self, snapshot: BreakerSnapshot) -> None:
        self.breaker, self.breaker_at, self.breaker_error = snapshot.state, snapshot.at, snapshot.error
        self.breaker_successes, self.probe_at = snapshot.successes, snapshot.probe_at

    @property
    def is_unproven(self) -> bool:
        """Whether the endpoint has failed without ever succeeding. Matches the UNPROVEN filter."""
        return self.last_success_at is None and self.retried + self.failed > 0


class Downtime(models.Model):
    """A past period in which an endpoint was disabled.

    The events of that period have no deliveries, so this row is the only record that the endpoint missed
    them. It is deleted when none of them is still missed.
    """

    id = models.BigAutoField(primary_key=True)
    # The database has no constraint for this key, so only Django's deletion removes an endpoint's rows.
    endpoint = models.ForeignKey(
        Endpoint, on_delete=models.CASCADE, db_constraint=False, related_name="downtimes"
    )
    since = models.DateTimeField()
    until = models.DateTimeField()
    last_event_id = models.BigIntegerField(help_text="The newest event when the period ended.")

    def __str__(self) -> str:
        return f"downtime of endpoint {self.endpoint_id}"


class EndpointSecret(models.Model):
    """A signing key of an endpoint.

    When a key is replaced, its `expires_at` is set. Until that time, requests are signed with both the old
    and the new key.

    `scheme` is a space-separated list of signature schemes. `public_key` is set only for asymmetric keys.
    """

    id = models.BigAutoField(primary_key=True)
    endpoint = models.ForeignKey(Endpoint, on_delete=models.CASCADE, related_name="secrets")
    version = models.PositiveIntegerField()
    scheme = models.TextField(default="v1")
    # The encrypted secret or private key.
    sealed = models.TextField()
    public_key = models.CharField(max_length=200, null=True)
    created_at = models.DateTimeField()
    expires_at = models.DateTimeField(null=True)
    last_used_at = models.DateTimeField(null=True)

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["endpoint", "version"], name="webhooks_secret_version"),
        ]

    def __str__(self) -> str:
        return f"secret {self.version} of endpoint {self.endpoint_id}"
