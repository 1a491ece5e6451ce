"""Helpers that step through a policy with a simulated clock and read the results."""

import logging
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.db import transaction

from tests.conformance.consumer import Consumer
from tests.conformance.driving import SECRET, now
from tests.support.actions.builders import make_endpoint
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from tests.support.pipeline.fixtures import Clock
from webhooks_app.core.retries.policies import PRESETS
from webhooks_app.events import emit_many
from webhooks_app.models import Attempt, AuditEntry, Delivery, Endpoint, EndpointState, Event, OutboxEntry

Capture = Callable[..., AbstractContextManager[Any]]

OK = reply()
SERVER_ERROR = reply("500 Oops", b"")
MAX_ATTEMPTS = 40
# Every final status except 410, which also affects the endpoint.
STATUSES = (*range(200, 410), *range(411, 600))
# These overrides turn off rules that accumulate state across responses.
STATELESS_OVERRIDES: dict[str, Any] = {"breaker": False, "auto_disable": False}
# The default policy and one with a retry window. The others differ only in their values.
REPRESENTATIVE_POLICIES = ("standard", "exponential")
EVERY_POLICY = pytest.mark.parametrize(
    "policy",
    [
        pytest.param(name, marks=() if name in REPRESENTATIVE_POLICIES else pytest.mark.chaos)
        for name in PRESETS
    ],
)


class Simulation:
    """A receiver, its endpoint and a simulated clock."""

    def __init__(self, consumer: Consumer, clock: Clock, capture: Capture) -> None:
        self.consumer, self.clock, self._capture = consumer, clock, capture
        self.endpoint: Endpoint

    def subscribe(self, policy: str, overrides: dict[str, Any] | None = None, **values: Any) -> Endpoint:
        """Create an endpoint of the tenant acme that subscribes to all events."""
        given = {"url": self.consumer.url, "secret": SECRET, "policy": policy, **values}
        self.endpoint = make_endpoint(policy_overrides=overrides, **given)
        return self.endpoint

    def emit(self, count: int = 1, **values: Any) -> list[Delivery]:
        """Commit events at the simulated time and run the pipeline. Results are ordered oldest first."""
        item = {"type": "order.paid", "data": {"n": 1}, "tenant": "acme", **values}
        with self._capture(execute=True), transaction.atomic():
            ids = [ref.id for ref in emit_many([item] * count)]
            timestamp = now()
            OutboxEntry.objects.filter(event_id__in=ids).update(recorded_at=timestamp, occurred_at=timestamp)
        rows = Delivery.objects.filter(endpoint=self.endpoint, event__public_id__in=ids)
        return list(rows.order_by("event_id"))

    def act(self, work: Callable[[], Any]) -> Any:
        """Perform an operator action and run the pipeline."""
        with self._capture(execute=True):
            return work()

    def limit(self, **amount: float) -> None:
        """Hold all deliveries with a receiver limit for the given time."""
        EndpointState.objects.update(hold_until=now() + timedelta(**amount))

    def wait(self, **amount: float) -> None:
        """Advance the clock and run the periodic sweep."""
        self.clock.advance(**amount)
        tick()

    def wait_until(self, timestamp: datetime) -> None:
        """Advance the clock to a time, unless it has passed, and run the periodic sweep."""
        self.clock.ahead += max(timestamp - now(), timedelta()) + timedelta(seconds=0.05)
        tick()

    def run_schedule(self, delivery: Delivery) -> list[Attempt]:
        """Run the retry schedule until the delivery finishes, and return its attempts."""
        delivery.refresh_from_db()
        for _ in range(MAX_ATTEMPTS):
            if delivery.due_at is None:
                return attempts_of(delivery)
            self.wait_until(delivery.due_at)
            delivery.refresh_from_db()
        raise AssertionError("The retry schedule did not finish.")

    @property
    def state(self) -> EndpointState:
        """The endpoint's state row."""
        return EndpointState.objects.get(endpoint=self.endpoint)

    @property
    def breaker(self) -> str:
        """The circuit breaker's state."""
        return self.state.breaker

    @property
    def requests(self) -> int:
        """How many requests the consumer has seen."""
        return len(self.consumer.requests)

    def send_for_statuses(self, statuses: Iterable[int]) -> dict[int, tuple[str, str]]:
        """Send one event for each response status. Return the resulting state and error by status."""
        # A 429 holds later deliveries, and so does a 503 that follows a success.
        wanted = sorted(statuses, key=lambda status: (status == 429, 200 <= status < 300))
        self.consumer.answer(*(reply(f"{status} Odd", b"") for status in wanted))
        created = {each.pk: each for each in self.emit(len(wanted))}
        rows = Attempt.objects.filter(delivery_id__in=created, number=1)
        return {row.http_status or 0: (created[row.delivery_id].state, row.error) for row in rows}


def attempts_of(delivery: Delivery) -> list[Attempt]:
    """Return the attempts of a delivery in order."""
    return list(Attempt.objects.filter(delivery=delivery).order_by("number"))


def get_retry_delays(attempts: Iterable[Attempt]) -> list[float]:
    """Return the retry delay, in seconds, that each failed attempt recorded."""
    all_attempts = [each for each in attempts if each.next_attempt_at is not None]
    return [(each.next_attempt_at - each.created_at).total_seconds() for each in all_attempts]  # type: ignore[operator]


def offsets(attempts: list[Attempt]) -> list[int]:
    """Return when each attempt was made, in whole seconds after the first."""
    return [round((each.created_at - attempts[0].created_at).total_seconds()) for each in attempts]


def states(deliveries: Iterable[Delivery]) -> list[str]:
    """Return the present states of deliveries, in their order."""
    rows = dict(Delivery.objects.values_list("pk", "state"))
    return [rows[each.pk] for each in deliveries]


def get_operational_events(type: str) -> list[Event]:
    """Return the operational events of a type, oldest first."""
    return list(Event.objects.filter(type=type).order_by("id"))


def get_recipient_ids(event: Event) -> set[int]:
    """Return the endpoints that an operational event went to."""
    assert event.fanned_out_at is not None
    return set(Delivery.objects.filter(event=event).values_list("endpoint_id", flat=True))


def get_audit_reasons(*actions: str) -> list[tuple[str, Any]]:
    """Return the action and the reason of the matching audit entries, oldest first."""
    rows = AuditEntry.objects.filter(action__in=actions).order_by("created_at", "id")
    return [(row.action, row.details.get("reason")) for row in rows]


def get_failure_log_lines(records: Iterable[logging.LogRecord]) -> list[str]:
    """Return the log messages about failed deliveries, and check that they are warnings."""
    lines = [record for record in records if record.name == "webhooks_app.deliveries"]
    found = [record for record in lines if " ended as " in record.getMessage()]
    assert {record.levelno for record in found} <= {logging.WARNING}
    return [record.getMessage() for record in found]


def busy(status: int, value: str | bytes) -> bytes:
    """Return a response with these exact bytes as its Retry-After header."""
    raw = value.encode() if isinstance(value, str) else value
    return reply(f"{status} Busy", b"", "Retry-After: @").replace(b"@", raw)
