"""Serializers for the responses that describe an endpoint, which the API calls a webhook.

Only `WebhookWithSecret`, `WebhookWithToken` and their subclasses contain a secret.
"""

from typing import Any

from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers

from ...actions.access.actor import may_read_query_strings
from ...actions.endpoints import authentication
from ...actions.endpoints.fields import (
    ENVIRONMENTS,
    METHODS,
)
from ...actions.endpoints.formats import PAYLOAD_MODES
from ...actions.endpoints.headers import redact_headers
from ...actions.endpoints.keys import get_current_schemes
from ...core.http.queries import mask_query
from ...core.json.stored_json import read_object
from ...destinations.extensions import get_formats, get_schemes
from ...models import Endpoint, EndpointSecret, EndpointState
from .authentication import AuthenticationShown
from .choices import ConfiguredChoice
from .fields import (
    Object,
    TextOrNull,
    Timestamp,
)


class VisibleUrl(serializers.CharField):
    """An endpoint's URL, with a masked query string unless the context has an `actor` that may read it."""

    def to_representation(self, value: str) -> str:
        """Return the URL that the caller may see."""
        actor = self.context.get("actor")
        return value if actor and may_read_query_strings(actor) else mask_query(value)


class HeaderShown(serializers.Serializer):
    """A custom header. The value is omitted if the header is secret."""

    name = serializers.CharField()
    value = serializers.CharField(required=False)
    secret = serializers.BooleanField()


class RateLimitShown(serializers.Serializer):
    """The maximum rate of requests."""

    per_second = serializers.FloatField()
    burst = serializers.FloatField()


class DebounceShown(serializers.Serializer):
    """How long events wait for a newer event of the same type and subject."""

    quiet_seconds = serializers.IntegerField()
    max_seconds = serializers.IntegerField()


class BatchShown(serializers.Serializer):
    """How many events a request can contain, and how long they wait for each other."""

    max_events = serializers.IntegerField()
    max_seconds = serializers.IntegerField()


class Webhook(serializers.Serializer):
    """A URL that events are sent to."""

    id = serializers.CharField(source="public_id")
    scope = serializers.ChoiceField(choices=["tenant", "partner", "platform"])
    tenant_id = serializers.CharField(allow_null=True)
    partner_id = serializers.CharField(allow_null=True)
    url = VisibleUrl(
        help_text="The URL. A chat service's URL is masked, and so is a query string unless the caller has "
        "`webhooks:manage`. Empty for a pull endpoint.",
        allow_blank=True,
    )
    kind = serializers.CharField(help_text="`https`, `pull`, or the kind of broker that the URL names.")
    pull = serializers.BooleanField(required=False, help_text="Whether consumers pull the events.")
    method = serializers.ChoiceField(choices=METHODS)
    events = serializers.ListField(child=serializers.CharField())
    identity_ids = serializers.ListField(child=serializers.CharField(), allow_null=True)
    channels = serializers.ListField(child=serializers.CharField(), allow_null=True)
    filter = Object(allow_null=True, help_text="The conditions that an event's payload must meet.")
    description = serializers.CharField(allow_blank=True)
    external_id = serializers.CharField(allow_null=True, help_text="The webhook's ID in another system.")
    metadata = serializers.SerializerMethodField(help_text="Key-value pairs for your own use.")
    policy = serializers.CharField()
    policy_overrides = serializers.DictField()
    headers = serializers.SerializerMethodField(help_text="Custom headers that are sent with every request.")
    authentication = serializers.SerializerMethodField(
        help_text="The authentication settings without secrets, or null."
    )
    max_in_flight = serializers.IntegerField()
    min_in_flight = serializers.IntegerField(allow_null=True)
    ordering = serializers.ChoiceField(choices=Endpoint.Ordering.values)
    rate_limit = RateLimitShown(allow_null=True)
    debounce = DebounceShown(allow_null=True)
    batch = BatchShown(allow_null=True)
    signing = serializers.SerializerMethodField(help_text="The signature schemes, the newest first.")
    format = ConfiguredChoice(get_formats)
    api_version = serializers.CharField(allow_null=True, help_text="The pinned API version, or null.")
    event_versions = serializers.DictField(
        child=serializers.IntegerField(),
        help_text="The version in which the webhook receives each subscribed event type that has several.",
    )
    source = TextOrNull(
        help_text="The `source` attribute of the CloudEvents that are sent. Null for other formats."
    )
    dead_letter_to = serializers.CharField(
        allow_null=True, help_text="The webhook to which the events of failed deliveries are forwarded."
    )
    expires_at = Timestamp(allow_null=True, help_text="When the webhook expires. Null means never.")
    receipts = serializers.SerializerMethodField(
        help_text="Whether the receiver must send a signed receipt for each event."
    )
    payload_mode = serializers.ChoiceField(
        choices=PAYLOAD_MODES,
        help_text="Which fields of an event's data are sent. `thin`: all except personal fields. "
        "`snapshot`: only those in `fields`. `fat`: the same as `thin`, plus the personal "
        "fields in `acknowledged_fields`.",
    )
    fields = serializers.ListField(
        child=serializers.CharField(),
        help_text="The fields that are sent if `payload_mode` is `snapshot`. Empty in other modes.",
    )
    acknowledged_fields = serializers.ListField(
        child=serializers.CharField(),
        help_text="The personal fields that the webhook's owner has agreed to receive.",
    )
    environment = serializers.ChoiceField(choices=ENVIRONMENTS)
    enabled = serializers.BooleanField(source="state.enabled")
    disabled_reason = serializers.CharField(source="state.disabled_reason", allow_null=True)
    paused = serializers.BooleanField(source="state.paused", help_text="While paused, deliveries are held.")
    breaker = serializers.ChoiceField(
        source="state.breaker",
        choices=EndpointState.Breaker.values,
        help_text="The circuit breaker. While `open`, deliveries are held and the receiver is probed "
        "periodically.",
    )
    health_warning = TextOrNull(
        source="state.health_warning", help_text="A problem to look into, such as `redirect`. Null if none."
    )
    created_at = Timestamp()
    updated_at = Timestamp()

    @extend_schema_field(HeaderShown(many=True))
    def get_headers(self, endpoint: Endpoint) -> list[dict[str, Any]]:
        """Return the headers without secret values."""
        return redact_headers(endpoint.headers)

    @extend_schema_field(AuthenticationShown(allow_null=True))
    def get_authentication(self, endpoint: Endpoint) -> dict[str, Any] | None:
        """Return the authentication settings without secrets."""
        return authentication.show_authentication(self.context.get("actor"), endpoint.authentication)

    @extend_schema_field(serializers.ListField(child=ConfiguredChoice(get_schemes)))
    def get_signing(self, endpoint: Endpoint) -> list[str]:
        """Return the signature schemes of the current keys, excluding keys that a rotation has replaced."""
        return list(get_current_schemes(endpoint.secrets.all()))

    def get_metadata(self, endpoint: Endpoint) -> dict[str, str]:
        """Return the metadata, which is stored as null if it is empty."""
        return read_object(endpoint.metadata)

    def get_receipts(self, endpoint: Endpoint) -> bool:
        """Return whether receipts are required. A null column means that they are not."""
        return bool(endpoint.receipts)


class Secret(serializers.Serializer):
    """A secret or key pair that signs a webhook's requests. The secret value cannot be retrieved."""

    version = serializers.IntegerField(help_text="Increases with every rotation.")
    signing = serializers.SerializerMethodField(help_text="The signature schemes that use this secret.")
    public_key = serializers.CharField(
        allow_null=True, help_text="The key that verifies signatures. Null for a shared secret."
    )
    created_at = Timestamp()
    expires_at = Timestamp(
        allow_null=True, help_text="When the secret expires after a rotation. Null for a current secret."
    )
    last_used_at = Timestamp(
        allow_null=True,
        help_text="Approximately when the receiver last accepted a request that was signed with this "
        "secret. Null if it has not accepted any.",
    )

    @extend_schema_field(serializers.ListField(child=ConfiguredChoice(get_schemes)))
    def get_signing(self, secret: EndpointSecret) -> list[str]:
        """Return the schemes."""
        return secret.scheme.split()


class Secrets(serializers.Serializer):
    """The secrets that sign a webhook's requests, newest first."""

    data = Secret(many=True)


class WebhookUpdated(Webhook):
    """A webhook after a change."""

    warnings = serializers.ListField(
        child=serializers.CharField(),
        required=False,
        help_text="Possible mistakes, such as an unknown event type. These warnings did not prevent the "
        "request from taking effect.",
    )
    cancelled_deliveries = serializers.IntegerField(
        required=False,
        help_text="The number of pending deliveries that an update has canceled, because they no longer "
        "match the webhook's `events`, `identity_ids`, `channels` or `filter`.",
    )
    cancellation_job_id = serializers.CharField(
        required=False,
        allow_null=True,
        help_text="The job that cancels the rest of a large backlog, or null. Its `done` counts the further "
        "deliveries. None of them is sent meanwhile.",
    )

    def to_representation(self, endpoint: Endpoint) -> dict[str, Any]:
        """Return the endpoint with the additional response fields from the context."""
        additional_fields = {
            name: None if value is None else self.fields[name].to_representation(value)
            for name, value in self.context.items()
            if name in self.fields
        }
        representation = super().to_representation(endpoint)
        # Only an update returns these two, from the context.
        del representation["cancelled_deliveries"], representation["cancellation_job_id"]
        return {**representation, **additional_fields}


class WebhookWithSecret(WebhookUpdated):
    """A webhook and its new secret, which cannot be retrieved later.

    The additional fields are optional, because a request that you repeat with the same `Idempotency-Key` may
    return only the current webhook.
    """

    secret = serializers.CharField(
        required=False,
        help_text="The secret. It is returned only once. It is omitted if the receiver needs no shared "
        "secret.",
    )
    public_keys = serializers.ListField(
        child=serializers.CharField(),
        required=False,
        help_text="The keys that verify signatures of the asymmetric schemes.",
    )
    secret_replayed = serializers.BooleanField(
        required=False,
        help_text="Present, and always `false`, when you repeat a request with the same `Idempotency-Key`. "
        "The secret is not returned again.",
    )


class WebhookWithToken(WebhookUpdated):
    """A pull endpoint and its new token, which cannot be retrieved later."""

    pull_token = serializers.CharField(
        required=False,
        help_text="The bearer token for a pull endpoint's consumers. It is returned only once.",
    )
    secret_replayed = serializers.BooleanField(
        required=False,
        help_text="Present, and always `false`, when you repeat a request with the same `Idempotency-Key`.",
    )


class WebhookCreated(WebhookWithSecret, WebhookWithToken):
    """A new webhook with its secret."""

    same_url = serializers.ListField(
        child=serializers.CharField(),
        required=False,
        help_text="The IDs of the owner's other webhooks that have the same URL. The URL receives an event "
        "once for each webhook that matches the event.",
    )


class WebhookRotated(WebhookWithSecret):
    """A webhook with its new secret."""

    previous_expires_at = Timestamp(
        required=False, allow_null=True, help_text="When the old secret expires. Null if it has expired."
    )
