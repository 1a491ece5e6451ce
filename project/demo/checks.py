"""Check the delivery guarantees against the requests that the receivers recorded."""

from collections import Counter
from collections.abc import Sequence

from project.demo.customers import ACME, BIRCH, CEDAR, DAHLIA, OFFICE, STOCK, Consumer
from project.demo.receiver import UNAVAILABLE, ReceivedRequest
from project.demo.workload import OUT_OF_STOCK_ITEM, EventKey, Workload, get_event_key
from webhooks_app.models import Delivery

# The event type of a circuit breaker probe, which has no order.
PING = "webhook.ping"
CheckResult = tuple[bool, str]


def run_checks(workload: Workload, requests: Sequence[ReceivedRequest]) -> list[CheckResult]:
    """Return a (passed, description) pair for each check."""
    return [
        *(_check_delivered_once(consumer, workload, requests) for consumer in (ACME, OFFICE)),
        _check_ordering(workload, requests),
        _check_retries(workload, requests),
        _check_circuit_breaker(workload, requests),
        _check_recovery(workload, requests),
        _check_isolation(workload, requests),
        (all(each.verified for each in requests), "Every request had a valid signature"),
    ]


def _get_requests(consumer: Consumer, requests: Sequence[ReceivedRequest]) -> list[ReceivedRequest]:
    return [each for each in requests if each.host == consumer.host and each.type != PING]


def _get_accepted(consumer: Consumer, requests: Sequence[ReceivedRequest]) -> list[EventKey]:
    return [get_event_key(each) for each in _get_requests(consumer, requests) if each.status == 200]


def _check_delivered_once(
    consumer: Consumer, workload: Workload, requests: Sequence[ReceivedRequest]
) -> CheckResult:
    expected = workload.expected[consumer.host]
    received = [get_event_key(each) for each in _get_requests(consumer, requests)]
    return Counter(received) == Counter(
        expected
    ), f"{consumer.name}: {len(expected)} events, each delivered once"


def _check_ordering(workload: Workload, requests: Sequence[ReceivedRequest]) -> CheckResult:
    expected = workload.expected[STOCK.host]
    received = [get_event_key(each) for each in _get_requests(STOCK, requests)]
    return (
        received == expected[:1] + expected,
        f"{STOCK.name}: {len(expected)} events delivered in order, despite a retry of the first",
    )


def _check_retries(workload: Workload, requests: Sequence[ReceivedRequest]) -> CheckResult:
    expected = workload.expected[BIRCH.host]
    attempts: dict[EventKey, list[tuple[int, int]]] = {message: [] for message in expected}
    for each in _get_requests(BIRCH, requests):
        attempts.setdefault(get_event_key(each), []).append((each.attempt, each.status))
    expected_attempts = [(1, UNAVAILABLE), (2, UNAVAILABLE), (3, 200)]
    return (
        all(each == expected_attempts for each in attempts.values()),
        f"{BIRCH.name}: {len(expected)} events, each delivered on attempt 3",
    )


def _check_circuit_breaker(workload: Workload, requests: Sequence[ReceivedRequest]) -> CheckResult:
    """Check that deliveries created after the breaker opened used none of their retries."""
    expected, failures = workload.expected[DAHLIA.host], DAHLIA.policy["breaker"]["failures"]
    rows = Delivery.objects.filter(endpoint__tenant_id=DAHLIA.tenant).order_by("position")
    steps = [row.step for row in rows]
    return (
        Counter(_get_accepted(DAHLIA, requests)) == Counter(expected)
        and all(steps[:failures])
        and not any(steps[failures:]),
        f"{DAHLIA.name}: {len(expected)} events delivered; the breaker opened after {failures} failures",
    )


def _check_recovery(workload: Workload, requests: Sequence[ReceivedRequest]) -> CheckResult:
    rows = Delivery.objects.filter(endpoint__tenant_id=CEDAR.tenant)
    expected = workload.expected[CEDAR.host]
    return (
        [(row.state, row.attempts) for row in rows] == [("delivered", CEDAR.max_attempts + 1)] * len(expected)
        and _get_accepted(CEDAR, requests) == expected,
        f"{CEDAR.name}: failed after {CEDAR.max_attempts} attempts, then recovered through the API",
    )


def _check_isolation(workload: Workload, requests: Sequence[ReceivedRequest]) -> CheckResult:
    order_requests = [each for each in requests if each.type != PING]
    unexpected = [each for each in order_requests if get_event_key(each) not in workload.expected[each.host]]
    rolled_back = [
        each for each in order_requests if each.event.get("data", {}).get("item") == OUT_OF_STOCK_ITEM
    ]
    return (
        not unexpected and not rolled_back,
        "No endpoint received the rolled-back order or another tenant's events",
    )
