"""Serializers for per-endpoint overrides of the retry policy."""

from ...core.retries.overrides import BOUND_LIMITS, MAX_WARNINGS, STATUSES
from .fields import Array, Boolean, Choice, Integer, Number, ObjectOrFalse, StrictSerializer

# The absolute maximum number of retry delays, which is one less than the number of attempts. Registering or
# updating an endpoint also enforces POLICY_BOUNDS, which may be lower.
MAX_WAITS = int(BOUND_LIMITS["max_attempts"][1]) - 1
MAX_STATUSES = 1 + STATUSES[1] - STATUSES[0]


class AutoDisableOverrides(StrictSerializer):
    """When a failing webhook is disabled. Fields that are omitted keep the policy's values."""

    required_fields = ()
    failures = Integer(help_text="The minimum number of consecutive failures.")
    span = Number(help_text="The minimum duration of the failures, in seconds.")
    start_within = Number(
        allow_null=True,
        help_text="The longest allowed gap between two failures, in seconds, during the first "
        "`start_span` seconds of a failure period (a series of consecutive failures). After a "
        "longer gap, the failure period starts again. If null, a gap never restarts the "
        "period.",
    )
    start_span = Number(
        help_text="How many seconds apart the first and the latest failure must be before the failures "
        "count toward disabling the webhook. After that time, a gap longer than "
        "`start_within` no longer restarts the failure period."
    )
    warnings = Array(
        child=Number(),
        max_length=MAX_WARNINGS,
        help_text="When to send warnings, in ascending order. For example, 0.6 means 60% of the way to "
        "being disabled.",
    )


class BreakerOverrides(StrictSerializer):
    """When the circuit breaker holds deliveries. Fields that are omitted keep the policy's values."""

    required_fields = ()
    failures = Integer(help_text="Consecutive failures that open the breaker.")
    open_seconds = Number(help_text="Seconds without any request after the breaker opens.")
    probe_seconds = Number(
        help_text="The minimum time between two rounds of probes. A probe is a request that tests the "
        "receiver while other deliveries are held."
    )
    probes = Integer(help_text="The maximum number of requests in a round of probes.")
    probes_to_half_open = Integer(
        help_text="The number of consecutive successful probes that make the breaker half-open. With 0, the "
        "breaker becomes half-open when the first probe starts."
    )
    successes_to_close = Integer(help_text="Consecutive successful requests that close the breaker.")


class PolicyOverrides(StrictSerializer):
    """Values that replace those of the webhook's policy. Times are in seconds, sizes in bytes."""

    required_fields = ()
    waits = Array(
        child=Number(),
        max_length=MAX_WAITS,
        help_text="The retry schedule: the delay after each failed attempt. Each delay must be at least 1 "
        "second.",
    )
    jitter = Number(help_text="The maximum random deviation from a retry delay, as a fraction of the delay.")
    jitter_kind = Choice(
        choices=["random", "delivery", "none"],
        help_text="How jitter is chosen. `random` picks a random deviation. `delivery` computes the "
        "deviation from the delivery's ID, so the result is reproducible. `none` turns jitter off.",
    )
    max_wait = Number(
        help_text="The longest retry delay that jitter or Retry-After can cause. A delay in `waits` "
        "that is longer than this value is not shortened."
    )
    window = Number(
        allow_null=True,
        help_text="How long a delivery can be retried, measured from the start of its retry schedule. "
        "Null means no limit.",
    )
    time_to_live = Number(
        allow_null=True,
        help_text="The time from the start of the retry schedule until the delivery expires. Null means no "
        "limit.",
    )
    connect_timeout = Number(help_text="The maximum time to connect.")
    total_timeout = Number(help_text="The maximum duration of a request, including the time to connect.")
    reply_bytes = Integer(help_text="The maximum number of bytes that are stored of each response.")
    retried = Array(
        child=Integer(),
        max_length=MAX_STATUSES,
        help_text="HTTP statuses that are retried. After any other error status, the delivery finishes in "
        "the state `failed_permanent`.",
    )
    retry_after_on = Array(
        child=Integer(),
        max_length=MAX_STATUSES,
        help_text="HTTP statuses whose Retry-After can extend the retry delay.",
    )
    retry_refused = Boolean(
        help_text="Whether to retry after a request is blocked because the URL's address is not allowed. "
        'This does not apply to "connection refused" errors.'
    )
    free_deferrals = Integer(
        help_text="How many times a receiver can postpone a delivery with Retry-After without using up one "
        "of its retries."
    )
    holds_on_503 = Boolean(
        help_text="Whether a single 503 response just after a success slows sending down like a 429. Set "
        "this if the receiver's rate limiter responds with 503."
    )
    honours_control = Boolean(
        help_text="Whether to obey the `webhook-delivery` response header, with which a receiver can stop "
        "an event's retries or disable the webhook."
    )
    gone_disables = Boolean(help_text="Whether a 410 response disables the webhook.")
    warns_redirect = Boolean(help_text="Whether a redirect is reported as a health warning.")
    auto_disable = ObjectOrFalse(
        AutoDisableOverrides, help_text="When to disable a failing webhook. `false` turns this off."
    )
    breaker = ObjectOrFalse(BreakerOverrides, help_text="The circuit breaker settings. `false` turns it off.")
    notify_tenant = Boolean(
        help_text="Whether the tenant's other webhooks receive events about this webhook's problems."
    )
    replay_id = Choice(
        choices=["same", "new"],
        help_text="Whether a replayed event keeps its ID in the `webhook-id` header (`same`), or is "
        "sent as a copy with a new ID (`new`).",
    )
    replay_while_open = Boolean(help_text="Whether replays are allowed while the breaker is open.")
