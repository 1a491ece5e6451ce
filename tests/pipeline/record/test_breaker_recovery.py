"""When a receiver recovers, its held deliveries arrive without overloading it."""

from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.breakers import PROBES, breaker_of, changes, opened, state_of, triggers, untouched
from tests.support.pipeline.copies import copies
from tests.support.pipeline.driving import (
    attempt,
    check_invariants,
    claim,
    run_pipeline,
    seconds_until_poll,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import resume
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.net.request import Request
from webhooks_app.worker import inline

pytestmark = [pytest.mark.django_db, pytest.mark.once]

FAILED = reply(500)
EVERY_POLICY = pytest.mark.parametrize("policy", list(PROBES))
ALLOWED = 20


def poll_and_send(times: int = 1) -> None:
    """Poll the due endpoints and send their deliveries."""
    for _ in range(times):
        inline.deliver()


def hold(endpoint: Endpoint, count: int) -> None:
    """Create pending deliveries for an endpoint, each with its own event."""
    (first,) = waiting(endpoint)
    copies(OutboxEntry.objects.get(), count - 1, id="-n", event_id="event_id || '-' || n")
    copies(first.event, count - 1, id="-n", outbox_id="-n", public_id="public_id || '-' || n")
    copies(first, count - 1, event_id="-n", position="position + n")


class Limited:
    """A receiver that accepts a fixed number of requests per second and returns 429 for the rest."""

    def __init__(self, clock: Clock, **headers: str) -> None:
        self.clock, self.no = clock, reply(429, **headers)
        self.taken: Counter[int] = Counter()
        self.refused: Counter[int] = Counter()

    def __call__(self, request: Request) -> AttemptResult:
        second = int(self.clock.ahead.total_seconds())
        if self.taken[second] >= ALLOWED:
            self.refused[second] += 1
            return self.no
        self.taken[second] += 1
        return OK


@pytest.mark.slow
@pytest.mark.parametrize(
    "headers",
    [
        pytest.param({}, id="429"),
        pytest.param({"retry_after": "1"}, id="retry-after", marks=pytest.mark.chaos),
    ],
)
@EVERY_POLICY
def test_backlog_does_not_reopen_breaker(
    policy: str, headers: dict[str, str], receiver: Receiver, clock: Clock
):
    """Thousands of deliveries are held, and the recovered receiver accepts twenty per second."""
    endpoint = opened(policy)
    hold(endpoint, 3_000)
    limited = Limited(clock, **headers)
    receiver.always(endpoint, limited)
    for _ in range(3):
        poll_and_send()
        clock.advance(seconds=61)
    assert breaker_of(endpoint) == "closed"
    for _ in range(20):
        poll_and_send(3)
        clock.advance(seconds=1.1)
    assert changes(endpoint) == (["closed"] if policy == "strict" else ["half_opened", "closed"])
    busy = sorted(limited.taken)[-20:]
    assert sum(limited.taken[second] for second in busy) >= 15 * len(busy)
    assert max(limited.refused.values()) <= 2 * ALLOWED
    assert untouched(endpoint) > 2_000


@pytest.mark.slow
def test_concurrency_limit_adapts_without_opening_breaker(receiver: Receiver, clock: Clock):
    """The receiver accepts five concurrent requests and returns 429 for the rest."""
    endpoint = opened("strict")
    waiting(endpoint, 300)
    concurrent = {"open": 0}

    def limit_concurrency(request: Request) -> AttemptResult:
        concurrent["open"] += 1
        return OK if concurrent["open"] <= 5 else reply(429)

    receiver.always(endpoint, limit_concurrency)
    for _ in range(40):
        concurrent["open"] = 0
        send(claim(endpoint))()
        clock.advance(seconds=1.1)
    assert changes(endpoint) == ["closed"]
    assert Delivery.objects.filter(state="delivered").count() >= 100
    assert state_of(endpoint).window <= 8


def test_constant_429_responses_open_breaker(receiver: Receiver, clock: Clock):
    """A receiver that never accepts a request is failing, even if its status is 429."""
    endpoint = EndpointFactory(policy="strict", state__window=8)
    waiting(endpoint, 200)
    receiver.always(endpoint, reply(429))
    for _ in range(12):
        run_pipeline()
        clock.advance(seconds=1.1)
    assert breaker_of(endpoint) == "open"
    assert untouched(endpoint) > 100


def test_endpoint_is_polled_when_short_hold_ends(receiver: Receiver, monkeypatch: pytest.MonkeyPatch):
    """The one-second hold after a 429 does not cause a longer delay."""
    now = timezone.now() + timedelta(minutes=1)
    monkeypatch.setattr("webhooks_app.db.transactions.translate", lambda _: now)
    endpoint = EndpointFactory()
    waiting(endpoint, 2)
    receiver.always(endpoint, reply(429))
    attempt(endpoint)
    waiting(endpoint)
    inline.deliver()
    assert state_of(endpoint).next_at == state_of(endpoint).hold_until
    assert 1 <= seconds_until_poll(endpoint) < 5


def test_concurrency_limit_restarts_low(receiver: Receiver, clock: Clock):
    endpoint = opened("strict", state__window=100)
    waiting(endpoint, 100)
    send(claim(endpoint))()
    assert (breaker_of(endpoint), state_of(endpoint).window) == ("closed", 4)
    assert len(claim(endpoint).deliveries) == 4


@pytest.mark.slow
@EVERY_POLICY
def test_held_deliveries_expire_on_time(policy: str, receiver: Receiver, clock: Clock):
    """While the breaker is open, each poll ends a batch of the deliveries whose retry window has passed."""
    endpoint = opened(policy)
    receiver.always(endpoint, FAILED)
    waiting(endpoint, 150)
    clock.advance(days=5)
    (fresh,) = waiting(endpoint)
    Delivery.objects.filter(pk=fresh.pk).update(started_at=timezone.now() + clock.ahead)
    for _ in range(6):
        poll_and_send()
        clock.advance(seconds=61)
    states = Counter(Delivery.objects.values_list("state", flat=True))
    assert states == {"window_exceeded": 150, "pending": 1}
    assert breaker_of(endpoint) == "open"
    assert "schedule" not in triggers(endpoint)
    check_invariants()


@pytest.mark.slow
@EVERY_POLICY
def test_alternating_success_and_failure_does_not_open_breaker(policy: str, receiver: Receiver, clock: Clock):
    """Every second response is a 500. The endpoint is not held or disabled, and no notification is sent."""
    own = {"waits": [1] * 20, "jitter": 0}
    endpoint = EndpointFactory(policy=policy, policy_overrides=own, state__window=50)
    turn = iter(range(10_000))
    receiver.always(endpoint, lambda request: OK if next(turn) % 2 else FAILED)
    waiting(endpoint, 60)
    for _ in range(20):
        run_pipeline()
        clock.advance(seconds=1.1)
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    assert (breaker_of(endpoint), changes(endpoint)) == ("closed", [])
    assert not Event.objects.filter(type__startswith="webhook.").exists()


@EVERY_POLICY
def test_occasional_success_keeps_breaker_closed(policy: str, receiver: Receiver):
    endpoint = EndpointFactory(policy=policy, state__window=100)
    maximum = 9 if policy == "strict" else 29
    receiver.script(endpoint, *([FAILED] * maximum + [OK]) * 3)
    waiting(endpoint, 3 * (maximum + 1))
    run_pipeline()
    assert (breaker_of(endpoint), state_of(endpoint).consecutive_failures) == ("closed", 0)


@EVERY_POLICY
def test_responses_after_timeout_are_failures(policy: str, receiver: Receiver, clock: Clock):
    """The receiver accepts each request too late. Its concurrency drops, and then its deliveries are held."""
    endpoint = EndpointFactory(policy=policy, state__window=64)
    receiver.always(endpoint, TIMEOUT)
    waiting(endpoint, 120)
    windows = []
    while breaker_of(endpoint) == "closed":
        windows.append(state_of(endpoint).window)
        attempt(endpoint)
        clock.advance(seconds=20)
    assert windows == sorted(windows, reverse=True)
    assert state_of(endpoint).breaker_error == "timeout"
    assert untouched(endpoint) >= 50


def test_single_410_is_one_failure_if_policy_does_not_disable(receiver: Receiver, clock: Clock):
    """The event that got the 410 is not retried, and the next event is delivered."""
    endpoint = EndpointFactory(policy="exponential")
    receiver.script(endpoint, reply(410))
    gone, good = waiting(endpoint, 2)
    run_pipeline()
    states = dict(Delivery.objects.values_list("pk", "state"))
    assert states == {gone.pk: "failed_permanent", good.pk: "delivered"}
    assert (state_of(endpoint).enabled, state_of(endpoint).consecutive_failures) == (True, 0)


@pytest.mark.parametrize("policy", ["standard", "strict"])
def test_single_410_disables_despite_later_successes(policy: str, receiver: Receiver):
    """Successful requests that were already in flight do not enable the endpoint again."""
    endpoint = EndpointFactory(policy=policy)
    receiver.script(endpoint, OK, reply(410), OK, OK)
    waiting(endpoint, 4)
    attempt(endpoint)
    state = state_of(endpoint)
    assert (state.enabled, state.disabled_reason) == (False, "gone")
    assert Delivery.objects.filter(state="delivered").count() == 3


def test_410_after_breaker_opens_still_disables(receiver: Receiver):
    endpoint = EndpointFactory(policy="strict", state__window=100)
    receiver.script(endpoint, *[FAILED] * 12, reply(410))
    waiting(endpoint, 13)
    attempt(endpoint)
    assert (breaker_of(endpoint), state_of(endpoint).disabled_reason) == ("open", "gone")


@EVERY_POLICY
def test_always_rejected_delivery_does_not_keep_breaker_open(policy: str, receiver: Receiver, clock: Clock):
    """The receiver is healthy, but rejects the oldest held delivery."""
    endpoint = opened(policy)
    poison, *_ = waiting(endpoint, 30)
    bad = poison.event.public_id
    receiver.always(endpoint, lambda request: reply(404) if bad in str(request.headers) else OK)
    for _ in range(8):
        poll_and_send()
        clock.advance(seconds=61)
    assert breaker_of(endpoint) == "closed"
    assert Delivery.objects.filter(state="delivered").count() == 29
    poison.refresh_from_db()
    assert poison.state == "failed_permanent"


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["fifo", "subject"])
@EVERY_POLICY
def test_always_rejected_head_does_not_block_ordering_group_forever(
    policy: str, ordering: str, receiver: Receiver, clock: Clock
):
    """While the head is deferred, a ping or another group is the probe.

    The head then exhausts its retries.
    """
    several = 1 if ordering == "fifo" else 100
    endpoint = opened(policy, ordering=ordering, max_in_flight=several)
    rows = [row for owner in "ab" for row in waiting(endpoint, 4, owner=("order", owner))]
    bad = rows[0].event.public_id
    receiver.always(endpoint, lambda request: reply(404) if bad in str(request.headers) else OK)
    for _ in range(9):
        poll_and_send(2)
        clock.advance(seconds=61)
    states = [row.state for row in Delivery.objects.order_by("pk")]
    assert states == ["failed_permanent", *["delivered"] * 7]
    assert breaker_of(endpoint) == "closed"
    sent = [event_id for event_id in receiver.ids(endpoint) if event_id != bad]
    for lane in (rows[1:4], rows[4:]):
        mine = [row.event.public_id for row in lane]
        assert [event_id for event_id in sent if event_id in mine] == mine
    check_invariants()


@pytest.mark.parametrize("count", [1, 30])
@EVERY_POLICY
def test_breaker_recovers_after_any_idle_period(policy: str, count: int, receiver: Receiver, clock: Clock):
    """The next poll sends a probe, and every delivery still within its retry window arrives once."""
    endpoint = opened(policy)
    waiting(endpoint, count)
    clock.advance(hours=50)
    for _ in range(4):
        poll_and_send()
        clock.advance(seconds=61)
    waiting(endpoint)
    run_pipeline()
    assert breaker_of(endpoint) == "closed"
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    pings = Attempt.objects.filter(event_type="webhook.ping").count()
    assert len(receiver.requests) == count + 1 + pings


def test_open_breaker_does_not_affect_other_endpoints(
    receiver: Receiver, clock: Clock, until: Callable[..., Any]
):
    failing, healthy = opened("strict", due=False), EndpointFactory(policy="strict")
    for endpoint in (failing, healthy):
        waiting(endpoint, 10)
    run_pipeline()
    assert (untouched(failing), untouched(healthy)) == (10, 0)
    assert seconds_until_poll(healthy) is None


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["quick", "strict", "exponential"])
def test_always_failing_head_exhausts_its_retry_schedule(policy: str, receiver: Receiver, clock: Clock):
    """Only one event gets a 500, and its retry is due before the next probe."""
    own = {"waits": [1, 1, 1, 1], "jitter": 0, "breaker": {"failures": 3, "open_seconds": 30}}
    endpoint = EndpointFactory(policy=policy, policy_overrides=own, ordering="fifo", max_in_flight=1)
    rows = waiting(endpoint, 6)
    bad = rows[0].event.public_id
    receiver.always(endpoint, lambda request: FAILED if bad in str(request.headers) else OK)
    for _ in range(240):
        poll_and_send(2)
        clock.advance(seconds=15)
        if not Delivery.objects.filter(state="pending").exists():
            break
    states = [row.state for row in Delivery.objects.order_by("pk")]
    assert states == ["exhausted", *["delivered"] * 5]
    assert breaker_of(endpoint) == "closed"
    assert {"probe", "schedule"} <= set(triggers(endpoint))
    sent = [event_id for event_id in receiver.ids(endpoint) if event_id != bad]
    mine = [row.event.public_id for row in rows[1:]]
    assert [event_id for event_id in sent if event_id in mine] == mine
    check_invariants()


@EVERY_POLICY
def test_resume_also_sends_deferred_probe_delivery(policy: str, receiver: Receiver, clock: Clock):
    endpoint = opened(policy)
    (row,) = waiting(endpoint)
    receiver.always(endpoint, FAILED)
    poll_and_send()
    row.refresh_from_db()
    assert (triggers(endpoint), row.state) == (["probe"], "pending")
    assert row.due_at > timezone.now() + timedelta(seconds=30)
    receiver.always(endpoint, OK)
    resume(operator("system", "test"), endpoint)
    poll_and_send()
    row.refresh_from_db()
    assert (row.state, breaker_of(endpoint)) == ("delivered", "closed")
