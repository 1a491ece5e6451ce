"""The demo's scenarios. Each prints a heading and a short result."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field

from project.demo.client import Client
from project.demo.customers import ACME, BIRCH, CEDAR, DAHLIA
from project.demo.processes import Processes
from project.demo.queue import Queue
from project.demo.receiver import Receiver
from project.demo.screen import Screen
from project.demo.waiting import wait_for
from project.demo.workload import Workload

SCENARIO_TIMEOUT_SECONDS = 35.0


@dataclass
class DemoContext:
    """State shared by the scenarios. `webhooks` maps host names to endpoint IDs."""

    workload: Workload
    receiver: Receiver
    client: Client
    processes: Processes
    screen: Screen
    started_at: str
    queue: Queue
    webhooks: dict[str, str] = field(default_factory=dict)

    def wait_until(self, condition: Callable[[], bool], description: str) -> None:
        """Wait until the condition is true.

        Raises:
            DemoTimeout: The timeout expired.
            ProcessDied: One of the demo's processes exited.
        """

        def check() -> bool:
            self.processes.check()
            return condition()

        wait_for(check, description, seconds=SCENARIO_TIMEOUT_SECONDS)

    def wait_for_deliveries(self) -> None:
        """Show progress until all deliveries have finished."""

        def condition() -> bool:
            progress = self.workload.progress(self.receiver.requests())
            self.screen.progress(str(progress))
            return progress.done

        self.wait_until(condition, "deliveries to finish")
        self.screen.end_progress()


def show_retries(demo: DemoContext) -> None:
    """Send events to healthy, failing and unreachable endpoints."""
    demo.screen.write_line("\n1. Outbox and retries: the shop commits five orders and rolls back a sixth.")
    demo.workload.place_initial_orders()
    demo.wait_for_deliveries()
    requests = [each for each in demo.receiver.requests() if each.host == BIRCH.host]
    first = requests[0]
    attempts = [
        f"attempt {each.attempt} HTTP {each.status}" for each in requests if each.order == first.order
    ]
    demo.screen.write_line(f"  {first.type} to {BIRCH.name}: {', '.join(attempts)}")


def show_inbound_and_queue(demo: DemoContext) -> None:
    """Receive a Stripe webhook, and deliver the resulting event to a Redis stream."""
    workload, screen = demo.workload, demo.screen
    screen.write_line("2. Inbound webhooks and queues: a simulated Stripe webhook marks an order as paid.")
    demo.client.register_queue(ACME, demo.queue.port)
    number = workload.place_order(ACME, "a mirror")
    demo.client.pay(number)
    workload.expect(ACME, [("order.paid", number)])

    def condition() -> bool:
        events = [json.loads(entry["data"]) for entry in demo.queue.entries()]
        return sorted(each["type"] for each in events) == ["order.paid", "order.placed"]

    demo.wait_until(condition, f"both events in {ACME.name}'s Redis stream")
    screen.write_line(f"  {ACME.name}'s Redis stream received order.placed and order.paid as CloudEvents.")
    demo.wait_for_deliveries()


def show_circuit_breaker(demo: DemoContext) -> None:
    """Fail an endpoint until its circuit breaker opens, then restore it."""
    workload, screen = demo.workload, demo.screen
    screen.write_line(f"3. Circuit breaker: {DAHLIA.name} starts returning HTTP 503.")
    demo.receiver.start_outage(DAHLIA.host)
    for item in ("a vase", "a clock", "a bench"):
        workload.place_order(DAHLIA, item)
    demo.wait_until(lambda: workload.is_breaker_open(DAHLIA), "the circuit breaker to open")
    screen.write_line("  The breaker opened. New deliveries are held until a probe succeeds.")
    for item in ("a mirror", "a ladder"):
        workload.place_order(DAHLIA, item)
    demo.receiver.end_outage(DAHLIA.host)
    demo.wait_for_deliveries()


def show_recovery(demo: DemoContext) -> None:
    """Recover the events that an unreachable endpoint missed."""
    demo.screen.write_line(
        f"4. Recovery: {CEDAR.name} is back online and calls POST /v1/webhooks/{{id}}/recover."
    )
    demo.receiver.open_dead_port()
    demo.workload.unreachable.remove(CEDAR.host)
    job = demo.client.recover(demo.webhooks[CEDAR.host], demo.started_at)
    demo.screen.write_line(f"  The recovery job found {job['total']} missed event.")
    demo.wait_for_deliveries()


def leave_failures(demo: DemoContext) -> None:
    """Leave one failing endpoint and one with missed events, for the user to inspect in the admin."""
    workload, screen = demo.workload, demo.screen
    screen.write_line(f"\n5. Failures to inspect in the admin: {BIRCH.name} and {CEDAR.name} have outages.")
    demo.receiver.start_outage(BIRCH.host)
    workload.place_order(BIRCH, "a lamp")
    demo.receiver.start_outage(CEDAR.host)
    items = ("a kettle", "a rug")
    for item in items:
        workload.place_order(CEDAR, item)
    demo.wait_until(lambda: workload.count_failed(CEDAR) == len(items), f"{CEDAR.name}'s retries to run out")
    demo.receiver.end_outage(CEDAR.host)
    workload.place_order(CEDAR, "two chairs")
    demo.wait_until(
        lambda: workload.is_healthy(CEDAR) and not workload.is_healthy(BIRCH), "the attempts to be recorded"
    )
    screen.write_line(f"  {BIRCH.name} is still failing, and {CEDAR.name} has {len(items)} missed events.")
