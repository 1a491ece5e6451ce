"""The realistic workload: many tenants, slow receivers and random arrivals.

This module does not import `webhooks_app`, so that the compared systems can use it too.
"""

import random
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any

TENANTS = 300
MIN_RESPONSE_MS = 20
MAX_RESPONSE_MS = 400
HANG_MS = 600_000
IDLE_TIMEOUT_SECONDS = 5
MIN_PAYLOAD_BYTES = 1_000
MAX_PAYLOAD_BYTES = 20_000
_BYTES_PER_LINE = 90
_PAYLOADS = 200


@dataclass(frozen=True, slots=True)
class Customer:
    """A tenant with one receiver. The receiver counts its requests under `group`.

    Attributes:
        workers: How many of the group's requests the receiver processes concurrently. The others are queued.
        max_response_ms: If set, each request takes a random time between `response_ms` and this.
    """

    tenant: str
    group: str
    response_ms: int
    status: int = 200
    workers: int | None = None
    max_response_ms: int | None = None

    @property
    def host(self) -> str:
        """The host name of the tenant's receiver."""
        return f"{self.tenant}.receiver.bench"

    def get_url(self, tls_port: int) -> str:
        """Return the URL of the tenant's endpoint, which has its own host name."""
        path = f"{self.group}/{self.response_ms}/?status={self.status}&idle={IDLE_TIMEOUT_SECONDS}"
        if self.workers is not None:
            path += f"&workers={self.workers}"
        if self.max_response_ms is not None:
            path += f"&max_ms={self.max_response_ms}"
        return f"https://{self.host}:{tls_port}/{path}"


def list_customers(*, is_instant: bool = False) -> list[Customer]:
    """Return the tenants, busiest first. 5% of them respond with 500, and 1% hang."""
    generator = random.Random(1)
    customers = []
    for rank in range(1, TENANTS + 1):
        response_ms = 0 if is_instant else _draw_logarithmic(generator, MIN_RESPONSE_MS, MAX_RESPONSE_MS)
        if rank % 20 == 10:
            customers.append(Customer(f"t{rank}", "failing", response_ms, 500))
        elif rank % 100 == 25:
            customers.append(Customer(f"t{rank}", "hanging", HANG_MS))
        else:
            customers.append(Customer(f"t{rank}", "healthy", response_ms))
    return customers


def plan_arrivals(count: int, per_second: float) -> list[tuple[float, int]]:
    """Return the second at which each event is emitted, and the index of its tenant.

    The arrivals are a Poisson process. The tenant of rank N emits 1/N as many events as the busiest one.
    """
    generator = random.Random(count)
    indexes = generator.choices(range(TENANTS), [1 / rank for rank in range(1, TENANTS + 1)], k=count)
    second = 0.0
    return [(second := second + generator.expovariate(per_second), index) for index in indexes]


def iter_events(arrivals: list[tuple[float, int]], start_at: float) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the tenant index and the data of each event when it arrives. `start_at` is a monotonic time."""
    payloads = build_payloads()
    for second, index in arrivals:
        lines = random.Random(second).choice(payloads)
        time.sleep(max(0.0, start_at + second - time.monotonic()))
        yield index, {"t": time.monotonic(), "lines": lines}


@cache
def build_payloads() -> list[list[dict[str, str]]]:
    """Return the payloads from which the events are drawn."""
    generator = random.Random(2)
    return [_build_lines(generator) for _ in range(_PAYLOADS)]


def count_healthy_events(count: int, per_second: float) -> int:
    """Return how many of the events go to healthy receivers."""
    customers = list_customers()
    return sum(customers[index].group == "healthy" for _, index in plan_arrivals(count, per_second))


def _build_lines(generator: random.Random) -> list[dict[str, str]]:
    size = _draw_logarithmic(generator, MIN_PAYLOAD_BYTES, MAX_PAYLOAD_BYTES)
    return [
        {key: str(uuid.UUID(int=generator.getrandbits(128))) for key in ("id", "sku")}
        for _ in range(size // _BYTES_PER_LINE)
    ]


def _draw_logarithmic(generator: random.Random, low: int, high: int) -> int:
    """Return a number whose logarithm is uniformly distributed, so that small values are more common."""
    return round(float(low * (high / low) ** generator.random()))
