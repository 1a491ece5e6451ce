"""The tenants and endpoints of the simulated installation, and the documented rules of their policies."""

from dataclasses import dataclass, field
from datetime import timedelta

HOUR = 3_600
# No two steps are exactly this far apart.
PULL_IDLE_PERIOD = timedelta(hours=20, minutes=5)
OUTBOXES = ("default", "second")
# The tenant that has delayed events and an endpoint that debounces.
TIMED_TENANT = "steady"


@dataclass(frozen=True)
class Rules:
    """A policy as docs/reference/policies.md describes it.

    The values are repeated here, so that the ledger does not depend on the code that it checks.
    """

    waits: tuple[int, ...]
    gone_disables: bool = False
    window: timedelta | None = None
    failures_to_open: int | None = None
    successes_to_close: int = 1


POLICIES = {
    "standard": Rules(
        (30, 120, 600, 1_800, *(hours * HOUR for hours in (1, 2, 4, 8, 12, 12, 12, 19))), gone_disables=True
    ),
    "strict": Rules(
        (5, 300, 1_800, *(hours * HOUR for hours in (2, 5, 10, 14, 20, 24))),
        gone_disables=True,
        window=timedelta(days=4),
        failures_to_open=10,
    ),
    "exponential": Rules(
        tuple(30 * 2**doubling for doubling in range(14)),
        window=timedelta(days=3),
        failures_to_open=6,  # An override. The endpoints get too few events to reach the preset's 30.
        successes_to_close=3,
    ),
    "quick": Rules((1, 2, 4, 8)),
}


@dataclass(frozen=True)
class Tenant:
    """A customer. Events are ordered only within one outbox, so a tenant with ordered endpoints uses one."""

    name: str
    outboxes: tuple[str, ...] = OUTBOXES
    retention_days: int = 30
    recovers: bool = True


@dataclass(frozen=True)
class Hook:
    """An endpoint. `disable_after` is a number of consecutive failures and their minimum duration."""

    name: str
    tenant: str
    policy: str = "standard"
    ordering: str = "none"
    is_subscribed: bool = True
    is_pull: bool = False
    dead_letter_to: str | None = None
    time_to_live: timedelta | None = None
    buffer_seconds: int = 0
    disable_after: tuple[int, timedelta] = (100, timedelta(days=1))
    options: dict = field(default_factory=dict)

    @property
    def rules(self):
        return POLICIES[self.policy]

    @property
    def url(self):
        if self.buffer_seconds:
            return f"bucket://{self.name}.customer.com/in?every={self.buffer_seconds}"
        return f"https://{self.name}.customer.com/in"

    @property
    def overrides(self):
        """The endpoint's `policy_overrides`. Without jitter, a seed always produces the same week."""
        overrides = {"jitter": 0}
        if self.policy == "standard":
            failures, span = self.disable_after
            overrides["auto_disable"] = {"failures": failures, "span": int(span.total_seconds())}
        if self.rules.failures_to_open:
            overrides["breaker"] = {"failures": self.rules.failures_to_open}
        if self.time_to_live:
            overrides["time_to_live"] = int(self.time_to_live.total_seconds())
        return overrides


TENANTS = {
    tenant.name: tenant
    for tenant in (
        Tenant("acme", outboxes=("default",)),
        Tenant("books", outboxes=("second",)),
        Tenant("cargo"),
        # This tenant never recovers or dismisses anything, so its missed events reach the end of retention.
        Tenant("dormant", retention_days=2, recovers=False),
        # This tenant's receivers never fail.
        Tenant("steady"),
    )
}
HOOKS = {
    hook.name: hook
    for hook in (
        Hook("acme-strict", "acme", "strict"),
        Hook("acme-subject", "acme", ordering="subject", disable_after=(4, timedelta(hours=3))),
        Hook("books-letters", "books", is_subscribed=False),
        Hook(
            "books-fifo", "books", "quick", "fifo", dead_letter_to="books-letters", options={"format": "shop"}
        ),
        Hook("cargo-letters", "cargo", is_subscribed=False),
        Hook(
            "cargo-expiring",
            "cargo",
            "exponential",
            dead_letter_to="cargo-letters",
            time_to_live=timedelta(hours=2, minutes=5),
        ),
        Hook("cargo-vault", "cargo", options={"secret": "${vault://signing}"}),
        Hook("dormant-orders", "dormant"),
        Hook("steady-orders", "steady", "exponential"),
        Hook("steady-latest", "steady", options={"debounce": {"quiet_seconds": 120, "max_seconds": 300}}),
        Hook("steady-archive", "steady", buffer_seconds=900),
        Hook("steady-pull", "steady", is_pull=True),
    )
}
