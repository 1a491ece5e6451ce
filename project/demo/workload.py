"""Place orders in the shop, and track which events each consumer should receive."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from decimal import Decimal

from project.demo.customers import ACME, BIRCH, CEDAR, CONSUMERS, Consumer
from project.demo.receiver import ReceivedRequest
from project.shop import services
from project.shop.models import Customer
from webhooks_app.models import Delivery, EndpointState

OUT_OF_STOCK_ITEM = "a unicorn"
PRODUCTS = ("a lamp", "two chairs", "a desk", "a kettle", "three mugs", "a rug")
EventKey = tuple[str, int]  # The event type and the order number.


@dataclass(frozen=True, slots=True)
class Progress:
    """Delivery counts across all consumers."""

    delivered: int
    pending: int
    retrying: int
    held: int
    failed: int
    expected: int
    expected_failures: int

    @property
    def done(self) -> bool:
        """Whether all deliveries have finished as expected."""
        return self.delivered >= self.expected and self.failed >= self.expected_failures and not self.pending

    def __str__(self) -> str:
        held = f" · {self.held} held" if self.held else ""
        return f"  {self.delivered} delivered · {self.retrying} retrying{held} · {self.failed} failed"


@dataclass
class Workload:
    """Places orders and records the events that each consumer should receive, in order."""

    expected: dict[str, list[EventKey]] = field(default_factory=lambda: {each.host: [] for each in CONSUMERS})
    unreachable: set[str] = field(
        default_factory=lambda: {each.host for each in CONSUMERS if not each.reachable}
    )

    def place_initial_orders(self) -> None:
        """Place five orders, and roll back another one after its event was emitted."""
        self.place_order(ACME, "a lamp", pay=True)
        self.place_order(BIRCH, "two chairs")
        self.place_order(CEDAR, "a desk")
        self._roll_back_order()
        self.place_order(ACME, "a kettle", pay=True)
        self.place_order(BIRCH, "three mugs")

    def place_order(self, consumer: Consumer, item: str, *, pay: bool = False) -> int:
        """Place an order and optionally pay it, emitting an event for each step. Return the order number."""
        order = services.place_order(self._get_customer(consumer), item, Decimal(len(item) * 3))
        messages = [("order.placed", order.pk)]
        if pay:
            services.pay_order(order)
            messages.append(("order.paid", order.pk))
        self.expect(consumer, messages)
        return order.pk

    def expect(self, consumer: Consumer, messages: Sequence[EventKey]) -> None:
        """Record that all subscribers to the consumer's tenant should receive these events."""
        for each in CONSUMERS:
            if each.tenant in (consumer.tenant, None):
                self.expected[each.host] += messages

    def progress(self, requests: Sequence[ReceivedRequest]) -> Progress:
        """Count the expected events that were received, and the pending and failed deliveries."""
        received = {(each.host, get_event_key(each)) for each in requests if each.status == 200}
        pending_rows = Delivery.objects.filter(state="pending")
        expected = set(self._iter_expected())
        return Progress(
            delivered=len(received & expected),
            pending=pending_rows.count(),
            retrying=pending_rows.filter(attempts__gt=0, endpoint__state__breaker="closed").count(),
            held=pending_rows.exclude(endpoint__state__breaker="closed").count(),
            failed=Delivery.objects.filter(state="exhausted").count(),
            expected=len(expected),
            expected_failures=sum(len(self.expected[host]) for host in self.unreachable),
        )

    def is_breaker_open(self, consumer: Consumer) -> bool:
        """Return whether the consumer's circuit breaker is open or half-open."""
        states = EndpointState.objects.filter(endpoint__tenant_id=consumer.tenant)
        return states.exclude(breaker="closed").exists()

    def count_failed(self, consumer: Consumer) -> int:
        """Return the number of the consumer's deliveries that have exhausted their retries."""
        return Delivery.objects.filter(endpoint__tenant_id=consumer.tenant, state="exhausted").count()

    def is_healthy(self, consumer: Consumer) -> bool:
        """Return whether the last request to the consumer succeeded."""
        states = EndpointState.objects.filter(endpoint__tenant_id=consumer.tenant)
        return not states.filter(consecutive_failures__gt=0).exists()

    def _iter_expected(self) -> Iterator[tuple[str, EventKey]]:
        for host, messages in self.expected.items():
            if host not in self.unreachable:
                yield from ((host, message) for message in messages)

    def _roll_back_order(self) -> None:
        with contextlib.suppress(services.OutOfStock):
            services.place_order(self._get_customer(ACME), OUT_OF_STOCK_ITEM, Decimal(999), in_stock=False)

    def _get_customer(self, consumer: Consumer) -> Customer:
        return Customer.objects.get_or_create(id=consumer.tenant, defaults={"name": consumer.name})[0]


def get_event_key(request: ReceivedRequest) -> EventKey:
    """Return the event type and order number of a request."""
    return request.type, request.order
