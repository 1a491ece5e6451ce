"""Serializers for the requests that manage endpoints, which the API calls webhooks."""

from collections.abc import Mapping
from typing import Any, ClassVar

from rest_framework import serializers

from ...actions.endpoints.fields import (
    ENVIRONMENTS,
    MAX_DESCRIPTION_LENGTH,
    MAX_EXTERNAL_ID_LENGTH,
    MAX_ID_LENGTH,
    MAX_IDENTITIES,
    METHODS,
)
from ...actions.endpoints.formats import MAX_ACKNOWLEDGED, MAX_FIELDS, MAX_PATH_LENGTH, PAYLOAD_MODES
from ...core import batches
from ...core.formats.cloudevents import SOURCE
from ...core.http.headers import MAX_HEADERS, MAX_NAME_LENGTH, MAX_VALUE_LENGTH, NAME, VALUE
from ...core.matching.debounce import MAX_SECONDS as MAX_DEBOUNCE_SECONDS
from ...core.matching.subscriptions import EVENT_PATTERN, EVENT_TYPE, MAX_PATTERN_LENGTH, MAX_PATTERNS
from ...core.retries.overrides import MAX_IN_FLIGHT
from ...core.signing.keys import TextSecret
from ...destinations.extensions import get_formats, get_schemes
from ...event_types import MAX_VERSION
from ...models import Endpoint
from .authentication import MAX_URL_LENGTH, Authentication
from .channels import build_channels_field
from .choices import ConfiguredChoice
from .fields import (
    Array,
    Boolean,
    Choice,
    Integer,
    IntegerMap,
    Number,
    Object,
    PageQuery,
    StrictSerializer,
    StringMap,
    Text,
    Timestamp,
)
from .policies import PolicyOverrides

EARLIEST, LATEST = "earliest", "latest"
_IMMUTABLE_HINT = "Cannot be changed. Create another webhook instead."

# The OpenAPI pattern for a secret: text of the minimum length, or a `${...}` reference to an external secret
# store, which can be shorter. The other rules depend on the signature schemes, so the pattern omits them.
_SECRET_PATTERN = rf"(?:[\s\S]{{{TextSecret.MIN_LENGTH},}}|\s*\$\{{.+\}}\s*)"
_MAX_SCHEMES = 20
_SIGNING_KEY_HELP = (
    "Your own secret, in the form `whsec_…`. For the schemes `v2a`, `v1a` and `rfc9421`, send a private key "
    "in the form `whsk_…`. The schemes `sha256` and `django-webhook` accept plain text of at least 12 "
    "characters. Default: a generated secret."
)


class HeaderInput(StrictSerializer):
    """A custom header that is sent with every request."""

    required_fields = ("name",)
    name = Text(
        max_length=MAX_NAME_LENGTH,
        pattern=NAME.pattern,
        help_text="The header's name. You cannot use a header that this service sets itself.",
    )
    value = Text(
        max_length=MAX_VALUE_LENGTH,
        pattern=VALUE.pattern,
        help_text="The header's value. Omit it to keep the stored value of a secret header.",
    )
    secret = Boolean(
        help_text="Whether to encrypt the value and never return it. The default depends on the header's "
        "name. `Authorization` is always secret."
    )


class RateLimit(StrictSerializer):
    """The maximum rate of requests."""

    required_fields = ("per_second",)
    per_second = Number(help_text="The average number of requests per second; 0.1 is one every ten seconds.")
    burst = Number(
        help_text="The number of requests that can be sent without delay after an idle period. Default: "
        "the number of requests that `per_second` allows in one second."
    )


class Debounce(StrictSerializer):
    """Send only the newest event of each type and subject."""

    required_fields = ("quiet_seconds",)
    quiet_seconds = Integer(
        min_value=1,
        max_value=MAX_DEBOUNCE_SECONDS,
        help_text="An event is sent when no newer one has followed for this long.",
    )
    max_seconds = Integer(
        min_value=1,
        max_value=MAX_DEBOUNCE_SECONDS,
        help_text="The longest wait while newer events keep arriving. It must be at least `quiet_seconds`. "
        "Default: ten times `quiet_seconds`, up to an hour.",
    )


class Batch(StrictSerializer):
    """Send several events per request, as a JSON array."""

    required_fields = ("max_events",)
    max_events = Integer(
        min_value=1, max_value=batches.MAX_EVENTS, help_text="The maximum number of events in a request."
    )
    max_seconds = Integer(
        min_value=0,
        max_value=batches.MAX_SECONDS,
        help_text=f"How long an event waits for its batch to fill. Default: {batches.DEFAULT_SECONDS}.",
    )


class WebhookInput(StrictSerializer):
    """The fields shared by create and update requests."""

    required_fields: ClassVar[tuple[str, ...]] = ("url", "events")
    url = Text(max_length=MAX_URL_LENGTH, help_text="The https URL to send events to.")
    events = Array(
        child=Text(max_length=MAX_PATTERN_LENGTH, pattern=EVENT_PATTERN.pattern),
        max_length=MAX_PATTERNS,
        example='["order.*"]',
        help_text='The event types to send, such as `order.paid` or `order.*`. `["*"]` sends all events, '
        "and `[]` sends none.",
    )
    identity_ids = Array(
        child=Text(max_length=MAX_ID_LENGTH, trim_whitespace=False),
        max_length=MAX_IDENTITIES,
        example='["42"]',
        allow_null=True,
        help_text="Only send events whose `identity_id` (a user or account within the tenant) is in this "
        "list. Null sends all events, and `[]` sends none.",
    )
    channels = build_channels_field("Only send events with one of these channels. Null or `[]` sends all.")
    filter = Object(
        allow_null=True,
        help_text='Only send events that meet these conditions, such as `{"data.total": {"$gte": 100}}`.',
    )
    description = Text(
        max_length=MAX_DESCRIPTION_LENGTH,
        trim_whitespace=False,
        allow_blank=True,
        allow_null=True,
        help_text="Free text.",
    )
    external_id = Text(
        max_length=MAX_EXTERNAL_ID_LENGTH,
        allow_null=True,
        help_text="The webhook's ID in another system. It must be unique among the webhooks that have "
        "the same owner (a tenant, a partner or the platform) and the same environment.",
    )
    metadata = StringMap(
        allow_null=True, help_text="Key-value pairs for your own use. An update replaces all of them."
    )
    policy = Text(
        max_length=64,
        help_text="The retry policy: `standard`, `strict`, `exponential`, `quick`, or a custom one.",
    )
    policy_overrides = PolicyOverrides(
        help_text="Values that replace the values of `policy` for this webhook only."
    )
    method = Choice(choices=METHODS, help_text="The HTTP method. Default: POST.")
    headers = Array(
        child=HeaderInput(),
        max_length=MAX_HEADERS,
        example='[{"name": "X-Team", "value": "blue"}]',
        help_text="Custom headers to send with every request. An update replaces all of them.",
    )
    authentication = Authentication(
        allow_null=True,
        help_text="A client certificate, OAuth client, login or private CA, or null for none.",
    )
    max_in_flight = Integer(
        min_value=1, max_value=MAX_IN_FLIGHT, help_text="The maximum number of concurrent requests."
    )
    min_in_flight = Integer(
        min_value=1,
        max_value=MAX_IN_FLIGHT,
        allow_null=True,
        help_text="The number of concurrent requests that the receiver is known to handle, up to "
        "`max_in_flight`. The limit on concurrent requests starts there, and only an overload lowers it "
        "further. With null, the limit depends only on the receiver's responses.",
    )
    ordering = Choice(
        choices=Endpoint.Ordering.values,
        help_text="`fifo` sends all deliveries in order, with a `max_in_flight` of 1. `subject` keeps "
        "the order only among events that have the same `owner`, which is the object that an "
        "event belongs to, such as an order. Events without an `owner` are grouped by their "
        "`subject`. A change applies only to new events.",
    )
    rate_limit = RateLimit(allow_null=True, help_text="The maximum rate of requests. Null means no limit.")
    debounce = Debounce(
        allow_null=True,
        help_text="Send only the newest event of each type and subject. Null sends every event.",
    )
    batch = Batch(
        allow_null=True,
        help_text="Make the body of every request an array of events. A change also applies to pending "
        "deliveries. Null sends one event per request.",
    )
    format = ConfiguredChoice(
        get_formats,
        help_text="The body format. A change applies only to new events. The default depends on the URL and "
        "the policy.",
    )
    api_version = Text(
        max_length=200,
        allow_null=True,
        help_text="`latest` pins the webhook, so that it keeps receiving the current payload versions after "
        "new versions are published. Sending `latest` again moves the pin to the newest versions. To keep "
        "it, omit this field or send the value that you have read. "
        "With null, the webhook always receives the newest versions. Setting "
        "`payload_mode` to `snapshot` pins the webhook automatically.",
    )
    event_versions = IntegerMap(
        help_text='The version to receive of each event type, such as `{"order.paid": 1}`. Choose from the '
        "type's `versions` in `GET v1/event-types`. Other types keep their versions. This field takes "
        "precedence over `api_version`.",
    )
    source = Text(
        max_length=500,
        pattern=SOURCE.pattern,
        allow_null=True,
        help_text="The `source` attribute of the CloudEvents that the webhook receives, as a URI or path. "
        "Default: set by the operator.",
    )
    dead_letter_to = Text(
        max_length=30,
        allow_null=True,
        help_text="The ID of another webhook of the same owner, to which the events of this webhook's "
        "failed deliveries are forwarded. The events of cancelled deliveries are not forwarded.",
    )
    expires_at = Timestamp(
        allow_null=True,
        help_text="When the webhook expires and is disabled. You can set a later time in an update. "
        "Default: null (never).",
    )
    receipts = Boolean(
        help_text="Whether an event counts as delivered only once the receiver has sent a signed receipt."
    )
    payload_mode = Choice(
        choices=PAYLOAD_MODES,
        help_text="The data to send. `thin`, the default, sends all fields except those that the event "
        "type marks as personal. `snapshot` sends only the fields listed in `fields`. `fat` "
        "sends what `thin` sends, plus the personal fields in `acknowledged_fields`, and you cannot "
        "set it in `POST v1/webhooks`. These names do not mean the same as Stripe's thin and "
        "snapshot events.",
    )
    fields = Array(
        child=Text(max_length=MAX_PATH_LENGTH),
        max_length=MAX_FIELDS,
        example='["order_id", "customer.name"]',
        help_text="The fields to send if `payload_mode` is `snapshot`.",
    )


class WebhookCreate(WebhookInput):
    """A new webhook.

    A tenant's or partner's API key is the default owner. A platform key must set `tenant_id`, `partner_id` or
    `platform`.
    """

    required_fields: ClassVar[tuple[str, ...]] = ("events",)
    pull = Boolean(
        help_text="Set to true, instead of giving a `url`, if your consumer fetches the events. The operator "
        "must have turned on pull endpoints."
    )
    tenant_id = Text(
        max_length=MAX_ID_LENGTH, trim_whitespace=False, help_text="The tenant that the webhook belongs to."
    )
    partner_id = Text(
        max_length=MAX_ID_LENGTH, trim_whitespace=False, help_text="The partner that the webhook belongs to."
    )
    platform = Boolean(
        help_text="Set to true, instead of giving an owner, to receive the events of every tenant and those "
        "without a tenant. Requires the platform scope."
    )
    secret = Text(max_length=TextSecret.MAX_LENGTH, pattern=_SECRET_PATTERN, help_text=_SIGNING_KEY_HELP)
    signing = Array(
        child=ConfiguredChoice(get_schemes),
        max_length=_MAX_SCHEMES,
        example='["v1"]',
        help_text="The signature schemes. `v2a`, the older `v1a` and the `rfc9421` schemes are verified with "
        "a public key, and the others with a shared secret. For `v2a`, the receiver also needs the webhook's "
        "`id`. The default depends on the webhook's policy.",
    )
    environment = Choice(
        choices=ENVIRONMENTS,
        help_text="The environment whose events the webhook receives. Default: the API key's environment.",
    )
    enabled = Boolean(help_text="Set to false to create the webhook in the disabled state. Default: true.")

    def get_fields(self) -> dict[str, Any]:
        """Add `from`, which cannot be declared as an attribute because it is a Python keyword."""
        start = Choice(
            choices=[EARLIEST, LATEST],
            required=False,
            help_text="With `latest`, the default, the webhook receives only new events. With `earliest`, "
            "it also receives past events that are still stored.",
        )
        fields = {**super().get_fields(), "from": start}
        data = getattr(self, "initial_data", None)
        fields["url"].required = isinstance(data, Mapping) and data.get("pull") is not True
        return fields


class WebhookChanges(WebhookInput):
    """The fields of the requests that can update a webhook."""

    acknowledged_fields = Array(
        child=Text(max_length=MAX_PATH_LENGTH),
        max_length=MAX_ACKNOWLEDGED,
        example='["order.paid:customer.email"]',
        help_text="The fields with personal data that you agree to receive, each as "
        "`event_type:field_path`, such as `order.paid:customer.email`. You must list every "
        "personal field that the webhook would send with its `payload_mode` and `fields`.",
    )
    retarget_pending = Boolean(
        help_text="Whether to send pending deliveries to the new `url`. Without this option, you cannot "
        "change the URL while deliveries are pending."
    )


class WebhookUpdateOrCreate(WebhookCreate, WebhookChanges):
    """A webhook to create or update. An update ignores `secret`, `signing` and `from`."""

    required_fields = ("events", "external_id")
    external_id = Text(
        max_length=MAX_EXTERNAL_ID_LENGTH,
        help_text="Your ID for the webhook, which identifies it within its owner and environment.",
    )
    enabled = Boolean(help_text="Default: true for a new webhook. An existing webhook keeps its state.")


class WebhookUpdate(WebhookChanges):
    """The fields to change; all others keep their values."""

    unknown_field_hints: ClassVar = {
        "tenant_id": _IMMUTABLE_HINT,
        "partner_id": _IMMUTABLE_HINT,
        "platform": _IMMUTABLE_HINT,
        "environment": _IMMUTABLE_HINT,
        "pull": _IMMUTABLE_HINT,
        "from": "Can be set only when the webhook is created. To send past events, use POST "
        "v1/webhooks/{id}/recover or POST v1/webhooks/{id}/replay.",
        "secret": "Cannot be changed in an update. Use POST v1/webhooks/{id}/rotate-secret.",
        "signing": "Cannot be changed in an update. Use POST v1/webhooks/{id}/rotate-secret.",
        "paused": "Cannot be changed in an update. Use POST v1/webhooks/{id}/pause or POST "
        "v1/webhooks/{id}/resume.",
    }
    schema_keywords: ClassVar = {"additionalProperties": False, "minProperties": 1}
    url = Text(
        max_length=MAX_URL_LENGTH,
        allow_blank=True,
        help_text="The https URL to send events to. It can be empty only for a pull endpoint.",
    )
    enabled = Boolean(help_text="Enabling a webhook also resets its failure count.")

    def validate(self, attrs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Reject an update that contains no changes."""
        if not attrs.keys() - {"retarget_pending"}:
            raise serializers.ValidationError("Must contain at least one field to change.")
        return attrs


class TestWebhook(StrictSerializer):
    """Options for a test event."""

    required_fields = ()
    event_type = Text(
        max_length=MAX_PATTERN_LENGTH,
        pattern=EVENT_TYPE.pattern,
        help_text="Sends the example of this registered event type. Default: a `webhook.test` event.",
    )
    version = Integer(
        min_value=1,
        max_value=MAX_VERSION,
        help_text="Sends the example in this version of `event_type`, without changing the webhook. Default: "
        "the version that the webhook receives.",
    )
    forged = Boolean(help_text="Signs the test with an invalid key, to check that the receiver rejects it.")


class RotateSecret(StrictSerializer):
    """Options for rotating the secret."""

    required_fields = ()
    overlap_hours = Integer(
        min_value=0,
        max_value=168,
        default=24,
        help_text="For how many hours requests are signed with the old secret as well as the new secret.",
    )
    secret = Text(max_length=TextSecret.MAX_LENGTH, pattern=_SECRET_PATTERN, help_text=_SIGNING_KEY_HELP)
    signing = Array(
        child=ConfiguredChoice(get_schemes),
        max_length=_MAX_SCHEMES,
        example='["v2a"]',
        help_text="The new signature schemes. Default: the current schemes.",
    )
    keep_secret = Boolean(
        help_text="If true, the current secret is kept and only the schemes in `signing` change. The change "
        "takes effect immediately."
    )


class WebhookQuery(PageQuery):
    """Filters for the list of webhooks."""

    tenant_id = Text(
        max_length=MAX_ID_LENGTH, trim_whitespace=False, help_text="Only webhooks of this tenant."
    )
    external_id = Text(max_length=MAX_EXTERNAL_ID_LENGTH, help_text="Only webhooks with this external ID.")
