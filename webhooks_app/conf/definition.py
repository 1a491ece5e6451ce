"""The name, type, default and parser of every setting."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from django.conf import settings as django_settings
from django.utils import translation
from django.utils.functional import Promise

from ..core.http.content_policy import Directives, parse_directives
from ..core.http.user_agent import format_user_agent
from ..core.monitoring.service_level import EventClasses, parse_event_classes
from ..core.retries.overrides import BOUND_LIMITS, Bounds, parse_bounds
from ..core.retries.policies import Policy
from ..core.retries.rate import Rate, parse_rate
from ..core.secrets.iam import parse_principal_arn
from ..core.secrets.inbound import ProviderAccount, parse_accounts
from . import parsers as parse
from .development import derive_keys, is_development, is_test_run

QUEUES = ("celery", "inline", "notify", "poll")
PORTAL_OPTIONS = (
    "headers",
    "basic",
    "bearer",
    "oauth",
    "certificates",
    "rate_limit",
    "debounce",
    "batch",
    "format",
    "signing",
    "policy",
    "filters",
)
URL_CHANGES = ("keep", "disable")
URL_PROOFS = ("none", "standard", "challenge", "handshake")
# All endpoints of a tenant share this limit. A tenant therefore cannot send more requests to one server by
# registering several host names for that server.
TENANT_RATE_LIMIT = Rate(per_second=200, burst=1_000)
# All endpoints with the same host name share this limit. It is higher than the tenant limit, so that one
# tenant cannot delay other tenants that use the same host.
HOST_RATE_LIMIT = Rate(per_second=400, burst=2_000)
# The limit per host for unproven endpoints, which have failed and have never succeeded at their current URL.
UNPROVEN_RATE_LIMIT = Rate(per_second=1, burst=10)

_RATE_HINT = 'Write {"per_second": 50, "burst": 100}, or None for no limit.'
POLICIES_HINT = 'Write {"patient": {"base": "standard", "jitter": 0.2}}, where "base" names a preset.'


def _parsed_by(parser: Callable[[Any], Any], hint: str = "Correct the value.") -> Mapping[str, Any]:
    """Return field metadata: the parser of a setting, and the hint shown for an invalid value."""
    return {"parser": parser, "hint": hint}


@dataclass(frozen=True, slots=True)
class Settings:
    """The parsed WEBHOOKS dict, including defaults. `docs/reference/settings.md` describes each setting."""

    MASTER_KEYS: tuple[bytes, ...] = field(
        default=(),
        repr=False,
        metadata=_parsed_by(
            parse.master_keys, "Check the value. To generate a new key, run: openssl rand -base64 32"
        ),
    )
    DATABASE: str = field(default="default", metadata=_parsed_by(parse.string))
    OUTBOX_DATABASES: tuple[str, ...] = field(
        default=("default",), metadata=_parsed_by(parse.list_of(parse.string))
    )
    EMIT_DATABASE: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    QUEUE: str = field(default="celery", metadata=_parsed_by(parse.choice(*QUEUES)))
    QUEUE_NAME: str = field(default="webhooks", metadata=_parsed_by(parse.string))
    BULK_QUEUE_NAME: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    POLL_INTERVAL_SECONDS: float | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.number(0.01, 5)))
    )
    NODE_NAME: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.node_name)))
    REQUIRE_ATOMIC: bool = field(default=True, metadata=_parsed_by(parse.boolean))
    REQUIRE_TENANT: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    SUBJECT_SEQUENCES: bool = field(default=True, metadata=_parsed_by(parse.boolean))
    API_VERSION: str = field(default="2026-10-01", metadata=_parsed_by(parse.string))
    PAYLOAD_CONVERTER: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    MAX_BODY_BYTES: int = field(default=262_144, metadata=_parsed_by(parse.integer(1_000, 4_000_000)))
    WARN_BODY_BYTES: int = field(default=20_000, metadata=_parsed_by(parse.integer(1_000, 4_000_000)))
    RETENTION_DAYS: int = field(default=30, metadata=_parsed_by(parse.integer(1, 3_650)))
    PAYLOAD_RETENTION_DAYS: int | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.integer(1, 3_650)))
    )
    PRUNE_EXPECTED_HOURS: int | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.integer(0, 8_784)))
    )
    AUDIT_DAYS: int | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.integer(30, 36_500)))
    )
    MAX_ENDPOINTS: int = field(default=20, metadata=_parsed_by(parse.integer(1, 1_000_000)))
    DEFAULT_POLICY: str = field(default="standard", metadata=_parsed_by(parse.string))
    POLICIES: Mapping[str, Policy] = field(
        default_factory=dict, metadata=_parsed_by(parse.dictionary, POLICIES_HINT)
    )
    POLICY_BOUNDS: Bounds = field(
        default_factory=Bounds,
        metadata=_parsed_by(
            parse_bounds, f'Write {{"max_attempts": 30}}. The bounds are {", ".join(BOUND_LIMITS)}.'
        ),
    )
    TENANT_RATE_LIMIT: Rate | None = field(
        default=TENANT_RATE_LIMIT, metadata=_parsed_by(parse_rate, _RATE_HINT)
    )
    HOST_RATE_LIMIT: Rate | None = field(default=HOST_RATE_LIMIT, metadata=_parsed_by(parse_rate, _RATE_HINT))
    RATE_LIMITS_BY_HOST: Mapping[str, Rate | None] = field(
        default_factory=dict,
        metadata=_parsed_by(
            parse.rates_by_host, 'Write {"hooks.example.com": {"per_second": 9, "burst": 50}}.'
        ),
    )
    UNPROVEN_RATE_LIMIT: Rate | None = field(
        default=UNPROVEN_RATE_LIMIT, metadata=_parsed_by(parse_rate, _RATE_HINT)
    )
    API_RATE_LIMITS: Mapping[str, int] = field(
        default_factory=lambda: dict(parse.API_RATE_LIMITS),
        metadata=_parsed_by(
            parse.api_rate_limits, 'Write {"key": 600, "operation": None}, or None for no limit at all.'
        ),
    )
    MAX_WAITING_REQUESTS: int = field(default=4, metadata=_parsed_by(parse.integer(1, 10_000)))
    MAX_EXPORT_ROWS: int = field(default=1_000_000, metadata=_parsed_by(parse.integer(1, 100_000_000)))
    MAX_CONCURRENT_EXPORTS: int = field(default=4, metadata=_parsed_by(parse.integer(1, 1_000)))
    URL_CHANGE: str = field(default="keep", metadata=_parsed_by(parse.choice(*URL_CHANGES)))
    TENANCY: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    ACTOR_RESOLVER: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    URL_ARGUMENTS: str | None = field(
        default=None,
        metadata=_parsed_by(parse.optional(parse.string), "Write the dotted path of a function."),
    )
    DEV_RECEIVERS: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    REQUIRE_HTTPS: bool = field(default=True, metadata=_parsed_by(parse.boolean))
    EXTRA_PORTS: tuple[int, ...] = field(default=(), metadata=_parsed_by(parse.ports))
    ALLOW_NETWORKS: tuple[str, ...] = field(default=(), metadata=_parsed_by(parse.list_of(parse.network)))
    ALLOW_HOSTS: tuple[str, ...] = field(
        default=(),
        metadata=_parsed_by(
            parse.list_of(parse.host_name),
            'Write ["billing.internal"], or [".internal"] for every name under it.',
        ),
    )
    DENY_NETWORKS: tuple[str, ...] = field(default=(), metadata=_parsed_by(parse.list_of(parse.network)))
    DENY_HOSTS: tuple[str, ...] | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.list_of(parse.string)))
    )
    NAT64_PREFIXES: tuple[str, ...] = field(default=(), metadata=_parsed_by(parse.list_of(parse.network)))
    STATIC_HOSTS: Mapping[str, tuple[str, ...]] = field(
        default_factory=dict, metadata=_parsed_by(parse.static_hosts)
    )
    CA_BUNDLE: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.file_path)))
    TRANSPORT: str = field(default="auto", metadata=_parsed_by(parse.choice("auto", "curl", "requests")))
    # The URL is left out of `repr()`, because it may contain a password.
    PROXY_URL: str | None = field(
        default=None,
        repr=False,
        metadata=_parsed_by(parse.optional(parse.proxy_url), 'Write "http://proxy.example.com:3128".'),
    )
    MAX_OPEN_REQUESTS: int = field(default=4_096, metadata=_parsed_by(parse.integer(1, 50_000)))
    # The systems other than HTTPS servers that endpoints can point to, as names or dotted class paths.
    DESTINATIONS: tuple[str, ...] = field(
        default=(),
        metadata=_parsed_by(parse.list_of(parse.string), 'Write ["rabbitmq"], or ["shop.destinations.Fax"].'),
    )
    PULL_ENDPOINTS: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    PULL_ACK_SECONDS: int = field(default=60, metadata=_parsed_by(parse.integer(1, 3_600)))
    PULL_IDLE_MINUTES: int = field(default=60, metadata=_parsed_by(parse.integer(1, 44_640)))
    # The message brokers that topic subscriptions can read from, as names or dotted class paths.
    TOPIC_SOURCES: tuple[str, ...] = field(
        default=(),
        metadata=_parsed_by(parse.list_of(parse.string), 'Write ["redis"], or ["shop.sources.Faxes"].'),
    )
    SENDER_THREADS: int = field(default=4, metadata=_parsed_by(parse.integer(1, 1_000)))
    MAX_SENDER_THREADS: int = field(default=256, metadata=_parsed_by(parse.integer(1, 1_000)))
    ALERT_EMAILS: tuple[str, ...] = field(
        default=(), metadata=_parsed_by(parse.list_of(parse.email), 'Write ["ops@example.com"].')
    )
    # Anyone who knows this URL can post to the chat. The setting's name contains SECRET so that Django's
    # error reports hide the value.
    ALERT_SECRET_URL: str | None = field(
        default=None,
        repr=False,
        metadata=_parsed_by(
            parse.optional(parse.url("https")), "Copy the incoming webhook's URL from your chat service."
        ),
    )
    # Anyone who knows this URL can hide an outage from the monitor.
    HEARTBEAT_SECRET_URL: str | None = field(
        default=None,
        repr=False,
        metadata=_parsed_by(parse.optional(parse.url("https")), "Copy the URL from your monitoring service."),
    )
    OWNER_EMAILS: str | None = field(
        default=None,
        metadata=_parsed_by(parse.optional(parse.string), "Write the dotted path of a function."),
    )
    SITE_URL: str | None = field(
        default=None,
        metadata=_parsed_by(parse.optional(parse.url("https", "http")), 'Write "https://www.example.com".'),
    )
    PRODUCT_NAME: str | Promise | None = field(
        default=None,
        metadata=_parsed_by(parse.optional(parse.lazy_or(parse.display_name)), 'Write "Acme Pay".'),
    )
    SHA256_HEADER: str = field(
        default="X-Hub-Signature-256",
        metadata=_parsed_by(parse.header_name, 'Write an unused header name, such as "X-Signature".'),
    )
    SIGNATURE_SCHEMES: tuple[str, ...] = field(
        default=(), metadata=_parsed_by(parse.list_of(parse.string), 'Write ["shop.webhooks.ShopSignature"].')
    )
    BODY_FORMATS: tuple[str, ...] = field(
        default=(), metadata=_parsed_by(parse.list_of(parse.string), 'Write ["shop.webhooks.ShopFormat"].')
    )
    CE_SOURCE: str | None = field(
        default=None,
        metadata=_parsed_by(parse.optional(parse.event_source), 'Write "https://www.example.com/orders".'),
    )
    VALIDATE_EVENTS: str = field(default="warn", metadata=_parsed_by(parse.choice("off", "warn", "error")))
    # Maps each event type pattern to paths in the event's data, and each path to "drop" or "hash". The rules
    # are applied in order.
    REDACT: Mapping[str, Mapping[str, str]] = field(
        default_factory=dict,
        metadata=_parsed_by(
            parse.redactions, 'Write {"*": {"customer.email": "drop", "customer.phone": "hash"}}.'
        ),
    )
    MAX_TEXT_BYTES: int | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.integer(1, 1_048_576)))
    )
    # The advanced endpoint options that customers can edit in the portal.
    PORTAL_OPTIONS: tuple[str, ...] = field(
        default=tuple(option for option in PORTAL_OPTIONS if option not in ("debounce", "batch")),
        metadata=_parsed_by(parse.list_of(parse.choice(*PORTAL_OPTIONS)), 'Write ["headers", "bearer"].'),
    )
    # The choices that the portal offers. None offers all except those for migrations and agents.
    PORTAL_FORMATS: tuple[str, ...] | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.names), 'Write ["envelope", "slack"].')
    )
    PORTAL_SCHEMES: tuple[str, ...] | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.names), 'Write ["v1", "v2a"].')
    )
    PORTAL_POLICIES: tuple[str, ...] | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.names), 'Write ["standard", "quick"].')
    )
    PORTAL_BACK_URL: str | Promise | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.lazy_or(parse.link)), 'Write "/account/".')
    )
    # Additions to the portal's content security policy. None leaves the policy to the project's middleware.
    PORTAL_CSP: Directives | None = field(
        default_factory=dict,
        metadata=_parsed_by(
            parse.optional(parse_directives), 'Write {"script-src": ["https://cdn.example.com"]}.'
        ),
    )
    # The origins that can embed the portal in a frame.
    PORTAL_ORIGINS: tuple[str, ...] = field(
        default=(),
        metadata=_parsed_by(parse.list_of(parse.url("https", "http")), 'Write ["https://app.example.com"].'),
    )
    # The outbound addresses that customers should allow in their firewalls.
    SOURCE_ADDRESSES: tuple[str, ...] = field(default=(), metadata=_parsed_by(parse.list_of(parse.network)))
    URL_PROOF: str = field(default="none", metadata=_parsed_by(parse.choice(*URL_PROOFS)))
    EVIDENCE: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    RECEIPT_SECONDS: int = field(default=300, metadata=_parsed_by(parse.integer(1, 86_400)))
    # The providers' signing secrets, or the dotted path of a function that returns them.
    INBOUND_SECRETS: Mapping[str, ProviderAccount] | str = field(
        default_factory=dict,
        repr=False,
        metadata=_parsed_by(parse_accounts, 'Write {"stripe": "whsec_…"}, or the path of a function.'),
    )
    INBOUND_MAX_BODY_BYTES: int | None = field(
        default=None, metadata=_parsed_by(parse.optional(parse.integer(1, 200_000_000)))
    )
    MCP_EVENTS: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    KEY_SERVICE: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    SECRET_RESOLVER: str | None = field(default=None, metadata=_parsed_by(parse.optional(parse.string)))
    AWS_PRINCIPAL_ARN: str | None = field(
        default=None,
        metadata=_parsed_by(
            parse.optional(parse_principal_arn), 'Write "arn:aws:iam::123456789012:role/webhooks".'
        ),
    )
    EVENT_CLASSES: EventClasses = field(
        default=(), metadata=_parsed_by(parse_event_classes, 'Write {"orders": ["order.*"]}.')
    )
    KEEP_ALL_RESPONSES: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    TRACING: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    TESTING: bool = field(default=False, metadata=_parsed_by(parse.boolean))
    # The lowest accepted quota, 2 GiB, is enough for the largest recovery job.
    TENANT_STORAGE_BYTES: int | None = field(
        default=10 * 1024**3, metadata=_parsed_by(parse.optional(parse.integer(2 * 1024**3, 1024**5)))
    )

    @property
    def database_aliases(self) -> tuple[str, ...]:
        """The aliases of the delivery and outbox databases, without duplicates."""
        return tuple(dict.fromkeys((self.DATABASE, *self.OUTBOX_DATABASES)))

    @property
    def event_source(self) -> str:
        """The CloudEvents `source` attribute for endpoints that do not set their own."""
        return self.CE_SOURCE or self.SITE_URL or "/webhooks"

    @property
    def user_agent(self) -> str | None:
        """The User-Agent header that names the product, or None if the product has no name."""
        if isinstance(self.PRODUCT_NAME, Promise):
            # Receivers can filter by the header, so it must not depend on the language.
            with translation.override(None):
                return format_user_agent(str(self.PRODUCT_NAME))
        return self.PRODUCT_NAME and format_user_agent(self.PRODUCT_NAME)

    @property
    def allows_insecure_urls(self) -> bool:
        """Whether loopback, plain HTTP and static hosts may be used: only in development and tests."""
        return self.TESTING or bool(django_settings.DEBUG) or (self.DEV_RECEIVERS and is_test_run())

    @property
    def encryption_keys(self) -> tuple[bytes, ...]:
        """The master keys, followed in development by the keys that are derived from SECRET_KEY.

        A derived key encrypts new secrets only if there is no master key. Derived keys can always decrypt in
        development, so that existing endpoints keep working after a developer adds a master key.
        """
        return (*self.MASTER_KEYS, *derive_keys()) if is_development() else self.MASTER_KEYS
