"""The demo's webhook consumers and their simulated behavior."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Consumer:
    """A system that receives order events.

    Attributes:
        tenant: The tenant ID, or None to receive the events of all tenants.
        behavior: A description for the demo's output.
        failures_per_event: The number of attempts that fail for each event.
        initial_failures: The number of requests that fail at the start.
        waits: The retry schedule, in seconds.
        policy: Other policy overrides.
    """

    name: str
    host: str
    tenant: str | None
    behavior: str
    failures_per_event: int = 0
    initial_failures: int = 0
    reachable: bool = True
    ordering: str = "none"
    waits: tuple[int, ...] = (1, 2)
    policy: Mapping[str, Any] = field(default_factory=dict)

    @property
    def max_attempts(self) -> int:
        """The number of attempts after which a delivery fails permanently."""
        return len(self.waits) + 1


ACME = Consumer(name="Acme", host="hooks.acme.localhost", tenant="acme", behavior="HTTP 200")
STOCK = Consumer(
    name="Acme stock",
    host="stock.acme.localhost",
    tenant="acme",
    behavior="FIFO, HTTP 503 on the first request",
    initial_failures=1,
    ordering="fifo",
)
BIRCH = Consumer(
    name="Birch",
    host="hooks.birch.localhost",
    tenant="birch",
    behavior="HTTP 503 twice for each event",
    failures_per_event=2,
)
CEDAR = Consumer(
    name="Cedar",
    host="hooks.cedar.localhost",
    tenant="cedar",
    behavior="connection refused",
    reachable=False,
)
DAHLIA = Consumer(
    name="Dahlia",
    host="hooks.dahlia.localhost",
    tenant="dahlia",
    behavior="has an outage in step 3",
    waits=(2, 2, 2, 2),
    policy={"breaker": {"failures": 3, "open_seconds": 1, "probe_seconds": 1}},
)
OFFICE = Consumer(
    name="Back office",
    host="hooks.shop.localhost",
    tenant=None,
    behavior="HTTP 200, subscribed to all tenants",
)

CONSUMERS = (ACME, STOCK, BIRCH, CEDAR, DAHLIA, OFFICE)
HOSTS = tuple(each.host for each in CONSUMERS)
BY_HOST = {each.host: each for each in CONSUMERS}
