"""Delivery policies and their presets: retries, timeouts, response handling and endpoint health."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Literal

DAY = 86_400.0


@dataclass(frozen=True, slots=True)
class AutoDisable:
    """The rule for disabling an endpoint after sustained failure. Times are in seconds.

    The failure period normally starts at the first of the consecutive failures. ``start_within`` and
    ``start_span`` keep isolated failures from starting it. For example, under the ``strict`` preset, the
    period counts only once failures have continued for 12 hours (``start_span``). Until then, a gap of more
    than a day between two failures (``start_within``) restarts the period.

    Attributes:
        failures: The minimum number of consecutive failures.
        span: The minimum length of the failure period.
        start_within: The longest gap between two failures that does not restart the period. Gaps no longer
            matter once the failures cover ``start_span``. If None, the period never restarts.
        start_span: The period counts only once its first and last failures are this far apart.
        warnings: The fractions of progress toward disabling at which to warn, in ascending order.
    """

    failures: int
    span: float
    start_within: float | None = None
    start_span: float = 0.0
    warnings: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True)
class Breaker:
    """Circuit breaker settings. Times are in seconds.

    While the breaker is open, deliveries are held, and periodic rounds of probe requests test the receiver.

    Attributes:
        failures: The number of consecutive failures that open the breaker.
        open_seconds: The delay between opening and the first probe.
        probe_seconds: The minimum interval between rounds of probes.
        probes: The maximum number of requests per round.
        probes_to_half_open: The number of consecutive successful probes that make the breaker half-open. If
            0, the breaker becomes half-open after ``open_seconds``, and sends only probes in that state.
        successes_to_close: The number of consecutive successes that close a half-open breaker. One failure
            reopens the breaker.
    """

    failures: int
    open_seconds: float = 30.0
    probe_seconds: float = 30.0
    probes: int = 1
    probes_to_half_open: int = 0
    successes_to_close: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """The delivery rules for an endpoint. Times are in seconds.

    The ``default_*`` fields apply to endpoints that are created without those options.

    Attributes:
        waits: The retry schedule: the delay after each failed attempt, before jitter is applied.
        jitter: The maximum deviation from a delay, as a fraction (0.1 means ±10%).
        jitter_kind: ``random``, ``delivery`` (deterministic for each delivery and step) or ``none``.
        max_wait: The longest delay that jitter or Retry-After can cause.
        window: The retry window. No attempt is made after this time, which is measured from the start of the
            retry schedule and excludes pauses. None means no limit.
        time_to_live: The time after which a delivery expires. It is measured from the start of the retry
            schedule and includes pauses. None means no limit.
        connect_timeout: The connection timeout, which is part of ``total_timeout``.
        total_timeout: The timeout for a whole request.
        reply_bytes: The maximum number of response bytes to read and store.
        retried: The HTTP statuses that are retried. Any other error status makes the delivery
            ``failed_permanent``.
        retry_refused: Whether to retry when the app itself refused to send the request, because the URL is
            invalid or its address is blocked. This field does not concern a connection that the receiver
            refuses, which is always retried.
        retry_after_on: The statuses for which Retry-After extends the delay (RFC 9110 §10.2.3).
        free_deferrals: How many times the receiver can delay a delivery with Retry-After without using up
            one of the delivery's attempts.
        holds_on_503: Whether a single 503 response just after a success is treated like a 429, because the
            receiver's rate limiter uses that status. Otherwise, that takes many failures in a row.
        honours_control: Whether to obey the ``webhook-delivery`` response header, with which a receiver can
            stop the retries of one event or disable its endpoint.
        gone_disables: Whether a 410 response disables the endpoint, as Standard Webhooks 1.0.0 recommends.
            This also applies to the error of a chat service whose URL can no longer post.
        warns_redirect: Whether a redirect sets a health warning on the endpoint.
        auto_disable: When sustained failure disables the endpoint. None means never.
        breaker: The circuit breaker settings, or None for no breaker.
        notify_tenant: Whether the tenant's other endpoints receive operational events about this endpoint.
        replay_id: Whether a replayed event keeps its ID (``same``) or is sent with a new ID (``new``).
        replay_while_open: Whether replays are accepted while the breaker is open.
    """

    name: str
    waits: tuple[float, ...]
    jitter: float
    jitter_kind: Literal["random", "delivery", "none"]
    max_wait: float = DAY
    window: float | None = None
    time_to_live: float | None = None
    connect_timeout: float
    total_timeout: float
    reply_bytes: int
    retried: frozenset[int]
    retry_refused: bool
    retry_after_on: frozenset[int]
    free_deferrals: int = 0
    holds_on_503: bool = False
    honours_control: bool = True
    gone_disables: bool
    warns_redirect: bool = False
    auto_disable: AutoDisable | None
    breaker: Breaker | None = None
    notify_tenant: bool = False
    replay_id: Literal["same", "new"] = "same"
    replay_while_open: bool = True
    default_signing: tuple[str, ...] = ("v1",)
    default_format: str = "envelope"
    default_ordering: str = "none"
    default_max_in_flight: int = 100

    @property
    def max_attempts(self) -> int:
        """The number of scheduled attempts, including the first."""
        return len(self.waits) + 1

    @property
    def longest_wait(self) -> float:
        """The longest retry delay that a delivery can reach, or 0 if there are no retries.

        A delay in ``waits`` counts only if it and all earlier delays add up to less than ``window``. Without
        a ``window``, every delay counts.
        """
        pairs = zip(self.waits, accumulate(self.waits), strict=True)
        return max(
            (wait for wait, total_wait in pairs if self.window is None or total_wait < self.window),
            default=0.0,
        )

    def with_max_timeout(self, seconds: float) -> Policy:
        """Return a copy of the policy with ``total_timeout`` capped at ``seconds``."""
        return replace(self, total_timeout=min(self.total_timeout, seconds))


_FAILURE_STATUSES = frozenset(range(300, 600))
_REDIRECTS = frozenset(range(300, 400))
_SERVER_ERRORS = frozenset(range(500, 600))

STANDARD = Policy(
    name="standard",
    waits=(30, 120, 600, 1800, 3600, 7200, 14_400, 28_800, 43_200, 43_200, 43_200, 68_400),
    jitter=0.1,
    jitter_kind="random",
    connect_timeout=5.0,
    total_timeout=15.0,
    reply_bytes=4096,
    retried=_FAILURE_STATUSES - {410},
    retry_after_on=_FAILURE_STATUSES,
    retry_refused=True,
    gone_disables=True,
    auto_disable=AutoDisable(failures=100, span=DAY),
)

STRICT = Policy(
    name="strict",
    waits=(5, 300, 1800, 7200, 18_000, 36_000, 50_400, 72_000, 86_400),
    jitter=0.2,
    jitter_kind="delivery",
    max_wait=103_680.0,  # The longest delay with maximum jitter, 28.8 hours.
    # The window covers all delays with maximum jitter (91 hours). Receivers keep event IDs for the same
    # period to detect duplicates.
    window=4 * DAY,
    connect_timeout=5.0,
    total_timeout=20.0,
    reply_bytes=8192,
    retried=frozenset({401, 407, 409, 429}) | _SERVER_ERRORS,
    retry_after_on=frozenset({429, 503}),
    free_deferrals=3,
    retry_refused=False,
    gone_disables=True,
    warns_redirect=True,
    auto_disable=AutoDisable(
        failures=2,
        span=5 * DAY,
        start_within=DAY,
        start_span=DAY / 2,
        warnings=(0.6,),  # 60% of the span is 72 hours.
    ),
    breaker=Breaker(
        failures=10,
        open_seconds=30.0,
        probe_seconds=30.0,
        probes=3,
        probes_to_half_open=0,
        successes_to_close=1,
    ),
    notify_tenant=True,
    default_signing=("v1a",),
    default_format="cloudevents",
)

EXPONENTIAL = Policy(
    name="exponential",
    # With 14 delays, the retry window ends the schedule even with minimum jitter.
    waits=tuple(30.0 * 2**doubling for doubling in range(14)),
    jitter=0.3,
    jitter_kind="random",
    max_wait=3 * DAY,  # Retry-After can use the rest of the window.
    window=3 * DAY,
    connect_timeout=5.0,
    total_timeout=20.0,
    reply_bytes=8192,
    retried=frozenset({408, 429}) | _SERVER_ERRORS | _REDIRECTS,
    retry_after_on=_FAILURE_STATUSES,
    retry_refused=False,
    gone_disables=False,
    auto_disable=None,
    breaker=Breaker(
        failures=30,
        open_seconds=60.0,
        probe_seconds=60.0,
        probes=1,
        probes_to_half_open=2,
        successes_to_close=1,
    ),
    replay_id="new",
    replay_while_open=False,
)

QUICK = Policy(
    name="quick",
    waits=(1, 2, 4, 8),
    jitter=0.0,
    jitter_kind="none",
    connect_timeout=5.0,
    total_timeout=10.0,
    reply_bytes=4096,
    retried=frozenset({408, 429}) | _SERVER_ERRORS,
    retry_after_on=_FAILURE_STATUSES,
    retry_refused=False,
    gone_disables=False,
    auto_disable=None,
    holds_on_503=True,  # A rate limiter would otherwise use up the few retries.
    honours_control=False,
    default_signing=("sha256",),
    default_format="cloudevents",
    default_ordering="fifo",
    default_max_in_flight=1,
)

PRESETS: Mapping[str, Policy] = frozendict(
    {policy.name: policy for policy in (STANDARD, STRICT, EXPONENTIAL, QUICK)}
)
