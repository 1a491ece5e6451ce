"""Start the services, register the endpoints, run the scenarios and print the results."""

import itertools
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from datetime import UTC, datetime

from project.demo import scenarios
from project.demo.checks import run_checks
from project.demo.client import Client, build_url
from project.demo.customers import ACME, BIRCH, BY_HOST, CEDAR, CONSUMERS, DAHLIA
from project.demo.environment import Run
from project.demo.login import USER, Login, create_login
from project.demo.processes import Processes
from project.demo.queue import Queue
from project.demo.receiver import ReceivedRequest, Receiver
from project.demo.scenarios import DemoContext
from project.demo.screen import Screen
from project.demo.waiting import POLL_SECONDS, STEP_TIMEOUT_SECONDS, wait_for
from project.demo.workload import PRODUCTS, Workload
from project.shop.visitors import build_login_link

STARTUP_TIMEOUT_SECONDS = 60.0
NEXT_ORDER_SECONDS = 5.0


def run_demo(run: Run, processes: Processes, screen: Screen, *, once: bool) -> bool:
    """Run the scenarios and return whether all checks passed.

    Unless `once` is set, keep placing orders afterwards until KeyboardInterrupt is raised.
    """
    receiver = Receiver(run.receiver_port, run.dead_port, run.certificate, _make_reporter(screen))
    receiver.start()
    queue = Queue()
    try:
        login = _start_services(run, processes, screen)
        client, started_at = Client(run.site, login.key), datetime.now(UTC).isoformat()
        demo = DemoContext(Workload(), receiver, client, processes, screen, started_at, queue)
        _register_endpoints(run, demo)
        for scenario in (
            scenarios.show_retries,
            scenarios.show_inbound_and_queue,
            scenarios.show_circuit_breaker,
            scenarios.show_recovery,
        ):
            _restart_alarm(once=once)
            scenario(demo)
        passed = _print_checks(demo)
        _restart_alarm(once=once)
        scenarios.leave_failures(demo)
        if not once:
            _print_links(run, login, screen)
            _place_orders_forever(demo)
        return passed
    finally:
        queue.stop()
        receiver.stop()


def _restart_alarm(*, once: bool) -> None:
    if once:
        signal.alarm(STEP_TIMEOUT_SECONDS)


def _start_services(run: Run, processes: Processes, screen: Screen) -> Login:
    screen.write_line("Starting an example shop with SQLite, a Celery worker and Celery beat...")
    login = create_login()
    processes.start_all()

    def condition() -> bool:
        processes.check()
        return processes.is_web_server_listening() and _is_responding(run.site)

    wait_for(condition, "the web server to start", seconds=STARTUP_TIMEOUT_SECONDS)
    return login


def _is_responding(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5):
            return True
    except urllib.error.HTTPError:
        raise
    except OSError:
        return False


def _register_endpoints(run: Run, demo: DemoContext) -> None:
    demo.screen.write_line("\nRegistering endpoints with POST /v1/webhooks:")
    for consumer in CONSUMERS:
        port = run.receiver_port if consumer.reachable else run.dead_port
        demo.receiver.configure_failures(
            consumer.host,
            failures_per_event=consumer.failures_per_event,
            initial_failures=consumer.initial_failures,
        )
        endpoint = demo.client.register(consumer, port)
        demo.receiver.secrets[consumer.host] = endpoint["secret"]
        demo.webhooks[consumer.host] = endpoint["id"]
        demo.screen.write_line(f"  {consumer.name:<12}{build_url(consumer, port):<44}{consumer.behavior}")


def _print_checks(demo: DemoContext) -> bool:
    results = run_checks(demo.workload, demo.receiver.requests())
    demo.screen.write_line("\nChecks (signatures are verified with the official standardwebhooks library):")
    for passed, description in results:
        demo.screen.write_line(f"  {'✓' if passed else '✗ FAILED:'} {description}")
    return all(passed for passed, _ in results)


def _print_links(run: Run, login: Login, screen: Screen) -> None:
    # Another host name has its own cookies, so the customer's login does not end the admin's session.
    portal_site = f"http://localhost:{run.web_port}"
    screen.write_line(
        f"\n  Admin:    {run.site}/admin/webhooks_app/ (username {USER}, password {login.password})\n"
        f"  Portal:   {portal_site}{build_login_link(ACME.tenant or '')}\n"
        f"  API docs: {run.site}/v1/docs/\n"
        f"  curl -H 'Authorization: Bearer {login.key}' {run.site}/v1/events\n"
        f"A new order is placed every {NEXT_ORDER_SECONDS:.0f} seconds. "
        "Press Ctrl-C to stop and delete the demo's data."
    )


def _place_orders_forever(demo: DemoContext) -> None:
    orders = itertools.cycle(itertools.product(PRODUCTS, (ACME, BIRCH, DAHLIA, CEDAR)))
    due = time.monotonic()
    while True:
        demo.processes.check()
        if time.monotonic() >= due:
            item, customer = next(orders)
            demo.workload.place_order(customer, item)
            due += NEXT_ORDER_SECONDS
        demo.screen.progress(str(demo.workload.progress(demo.receiver.requests())))
        time.sleep(POLL_SECONDS)


def _make_reporter(screen: Screen) -> Callable[[ReceivedRequest], None]:
    def report(request: ReceivedRequest) -> None:
        name = BY_HOST[request.host].name if request.host in BY_HOST else request.host
        if not request.verified:
            screen.write_line(f"  {name} returned HTTP {request.status}: invalid signature.")
        elif request.ends_outage:
            screen.write_line(f"  {name} is healthy again: HTTP {request.status} for {request.type}.")

    return report
