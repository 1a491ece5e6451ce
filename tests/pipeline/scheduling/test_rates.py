"""Token bucket rate limits are never exceeded, are fully used under load, and are shared fairly."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.copies import copies
from tests.support.pipeline.driving import (
    ALIAS,
    check_invariants,
    claim,
    committed,
    in_threads,
    record_with_retries,
    seconds_until_poll,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.ordered import ids_of, send_groups_of
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.retries.rate import Rate
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, RateBucket
from webhooks_app.pipeline.lease.choice import pick_by_priority
from webhooks_app.pipeline.scheduling.limits import get_host
from webhooks_app.pipeline.sending.in_flight import load_payloads
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
Configure = Callable[..., None]


def limited(per_second: float, burst: float, **values: Any) -> Endpoint:
    rate = {"per_second": per_second, "burst": burst}
    return EndpointFactory(rate_limit=rate, **{"state__window": 100, **values})


def backlog(endpoint: Endpoint, count: int, **values: Any) -> None:
    """Insert due deliveries without events. These tests never send them."""
    last = Delivery.objects.order_by("-position").values_list("position", flat=True).first() or 0
    now = timezone.now() - timedelta(seconds=1)
    times = dict.fromkeys(("due_at", "occurred_at", "created_at", "started_at"), now)
    if count:
        first = Delivery.objects.create(
            endpoint=endpoint, event_id=-last - 1, position=last + 1, **{**times, **values}
        )
        copies(first, count - 1, event_id="event_id - n", position="position + n")


def take(endpoint: Endpoint) -> int:
    """Take a lease, and remove the claimed deliveries as if they had been delivered."""
    lease = claim(endpoint)
    Delivery.objects.filter(pk__in=[each.id for each in lease.deliveries]).delete()
    return len(lease.deliveries)


@pytest.fixture
def frozen(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Freeze the pipeline's clock so that the test can advance it manually."""
    from webhooks_app.db import transactions

    timestamp = [timezone.now() + timedelta(hours=1)]
    monkeypatch.setattr(transactions, "translate", lambda _: timestamp[0])

    def advance(seconds: float) -> None:
        timestamp[0] += timedelta(seconds=seconds)

    return advance


def test_full_bucket_allows_exactly_one_burst(frozen: Callable[..., None]):
    endpoint = limited(2, 5)
    backlog(endpoint, 20)
    lease = claim(endpoint)
    assert len(lease.deliveries) == 5
    assert not lease.has_more
    assert seconds_until_poll(endpoint) == pytest.approx(0.5, abs=1e-5)


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(("per_second", "burst"), [(1, 1), (0.3, 2), (7, 7), (100 / 3, 10)])
def test_long_term_throughput_matches_rate(per_second: float, burst: float, frozen: Callable[..., None]):
    """Polling on schedule uses every token, and never more than rate * duration + burst in any period."""
    endpoint = limited(per_second, burst)
    rounds, spent, taken = 30, 0.0, []
    backlog(endpoint, 60)
    for _ in range(rounds):
        taken.append((spent, take(endpoint)))
        wait = wait_of(endpoint)
        frozen(wait)
        spent += wait
        backlog(endpoint, taken[-1][1])
    total = sum(count for _, count in taken)
    assert per_second * spent - 1 <= total <= per_second * spent + burst
    assert spent > rounds * 0.5 / per_second
    for start in range(0, rounds, 9):
        since = taken[start][0]
        upto = 0
        for at, count in taken[start:]:
            upto += count
            assert upto <= per_second * (at - since) + burst + 1e-6


def wait_of(endpoint: Endpoint) -> float:
    """Return the seconds until the next poll that the lease scheduled."""
    claim(endpoint)
    return seconds_until_poll(endpoint) or 0.0


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("every", [0.1, 0.7, 3.0, 11.0, 40.0])
def test_early_or_late_polls_gain_no_tokens(every: float, frozen: Callable[..., None]):
    """Over an hour of irregular polls, fractional tokens are preserved and none are added."""
    rate, burst, span = 0.5, 4, 50 * every
    endpoint = limited(rate, burst)
    backlog(endpoint, 400)
    total = 0
    for _ in range(int(span / every)):
        total += take(endpoint)
        frozen(every)
    full = min(rate * span, int(span / every) * burst)
    assert full - 1 <= total <= rate * span + burst


def test_released_deliveries_refund_their_tokens(frozen: Callable[..., None]):
    endpoint = limited(1, 10)
    waiting(endpoint, 20)
    lease = claim(endpoint)
    assert len(lease.deliveries) == 10
    assert not claim(endpoint).deliveries
    send(lease, stopping=True)()
    assert len(claim(endpoint).deliveries) == 10


def test_refund_never_overfills_bucket(frozen: Callable[..., None]):
    endpoint = limited(1, 10)
    waiting(endpoint, 30)
    lease = claim(endpoint)
    frozen(7)
    send(lease, stopping=True)()
    assert len(claim(endpoint).deliveries) == 10


def test_a_failed_request_has_used_its_token(receiver: Receiver, frozen: Callable[..., None]):
    endpoint = limited(1, 3)
    waiting(endpoint, 3)
    receiver.always(endpoint, reply(500))
    send(claim(endpoint))()
    waiting(endpoint)
    assert not claim(endpoint).deliveries


def test_deferred_suspect_deliveries_use_no_tokens(frozen: Callable[..., None]):
    """A delivery that crashed workers is sent separately. The other candidates keep their tokens."""
    endpoint = limited(0.001, 5)
    backlog(endpoint, 5)
    first = Delivery.objects.earliest("pk")
    Delivery.objects.filter(pk=first.pk).update(lapses=2)
    assert [each.id for each in claim(endpoint).deliveries] == [first.pk]
    assert len(claim(endpoint).deliveries) == 4


@pytest.mark.parametrize(
    ("per_second", "burst", "wait"),
    [
        (10, 1, 0.1),
        (10, 10, 0.1),
        (50, 1, 0.02),
        (50, 3, 0.06),
        (50, 50, 0.1),
        (300, 90, 0.1),
        (0.5, 9, 2),
    ],
)
def test_high_rate_polls_once_per_several_tokens(
    per_second: float, burst: float, wait: float, frozen: Callable[..., None]
):
    endpoint = limited(per_second, burst)
    backlog(endpoint, 110)
    while claim(endpoint).deliveries:
        pass
    assert wait_of(endpoint) == pytest.approx(wait, abs=1e-4)


def test_endpoint_without_limit_has_no_bucket():
    endpoint = EndpointFactory()
    backlog(endpoint, 3)
    claim(endpoint)
    assert EndpointState.objects.get().tokens is None
    assert not RateBucket.objects.exists()


@pytest.mark.parametrize("text", ['{"per_second": 0}', "[]", "not JSON"])
def test_invalid_stored_limit_is_ignored(text: str):
    from webhooks_app.pipeline.scheduling.limits import resolve_rate

    assert resolve_rate(text) is None


def test_fifo_endpoint_respects_rate_limit(receiver: Receiver, frozen: Callable[..., None]):
    """The available tokens limit the size of a send group. The next group starts with the next token."""
    endpoint = limited(2, 3, ordering="fifo")
    rows = waiting(endpoint, 8)
    lease = claim(endpoint)
    assert send_groups_of(lease) == [[row.pk for row in rows[:3]]]
    send(lease)()
    assert not claim(endpoint).deliveries
    assert seconds_until_poll(endpoint) == pytest.approx(0.5, abs=1e-5)
    sizes = [3]
    while Delivery.objects.filter(state="pending").exists():
        frozen(0.500_002)
        lease = claim(endpoint)
        sizes.append(len(lease.deliveries))
        send(lease)()
    assert sizes == [3, 1, 1, 1, 1, 1]
    assert receiver.ids() == ids_of(rows)
    check_invariants()


def test_failed_send_group_refunds_unused_tokens(receiver: Receiver, frozen: Callable[..., None]):
    endpoint = limited(1, 10, ordering="fifo", policy_overrides={"waits": [1], "jitter": 0})
    waiting(endpoint, 10)
    receiver.script(endpoint, reply(500))
    send(claim(endpoint))()
    assert EndpointState.objects.get().tokens == pytest.approx(9)


@pytest.mark.slow
@pytest.mark.once
def test_a_backlog_of_live_events_does_not_starve_retries(frozen: Callable[..., None]):
    """Each priority gets its share of the tokens, even when few are available at a time."""
    endpoint = limited(1, 1)
    for priority in (0, 1, 2):
        backlog(endpoint, 300, priority=priority)
    sent: Counter[int] = Counter()
    for _ in range(300):
        lease = claim(endpoint)
        rows = Delivery.objects.filter(pk__in=[each.id for each in lease.deliveries])
        sent.update(rows.values_list("priority", flat=True))
        rows.delete()
        frozen(1)
    assert sum(sent.values()) == 300
    # The tolerance is five standard deviations, so a random failure happens once in a million runs.
    assert 0.56 <= sent[0] / 300 <= 0.84
    assert 0.08 <= sent[1] / 300 <= 0.32
    assert 0.02 <= sent[2] / 300 <= 0.19


@pytest.mark.parametrize("turn", [0.0, 0.35, 0.999])
def test_grant_truncated_by_rate_limit_is_fair(turn: float):
    picked = pick_by_priority(50, [["live"] * 60, ["retry"] * 60, ["bulk"] * 60], turn)
    for size in range(10, 51, 10):
        counts = Counter(picked[:size])
        assert abs(counts["live"] - 0.7 * size) <= 1
        assert abs(counts["retry"] - 0.2 * size) <= 1
        assert abs(counts["bulk"] - 0.1 * size) <= 1


TENANT_RATE = {"per_second": 10, "burst": 20}


def test_the_endpoints_of_a_tenant_share_its_bucket(configure: Configure, frozen: Callable[..., None]):
    configure(TENANT_RATE_LIMIT=TENANT_RATE)
    mine = EndpointFactory.create_batch(3, tenant_id="acme", state__window=100)
    other = EndpointFactory(tenant_id="globex", state__window=100)
    for endpoint in (*mine, other):
        backlog(endpoint, 40)
    lease = claim(*mine, other)
    counts = Counter(each.endpoint_id for each in lease.deliveries)
    assert sum(counts[each.pk] for each in mine) == 20
    assert max(counts[each.pk] for each in mine) <= 7
    assert counts[other.pk] == 20
    assert {"tenant:acme", "tenant:globex"} <= set(RateBucket.objects.values_list("key", flat=True))


def test_scarce_tokens_do_not_always_go_to_the_same_endpoint(
    configure: Configure, frozen: Callable[..., None]
):
    configure(TENANT_RATE_LIMIT={"per_second": 1, "burst": 1})
    endpoints = EndpointFactory.create_batch(2, tenant_id="acme", state__window=100)
    for endpoint in endpoints:
        backlog(endpoint, 40)
    served = []
    for _ in range(40):
        served += [delivery.endpoint_id for delivery in claim(*endpoints).deliveries]
        frozen(1)
    assert len(served) == 40
    assert set(served) == {endpoint.pk for endpoint in endpoints}


def test_endpoints_without_a_tenant_have_no_tenants_bucket(configure: Configure):
    configure(TENANT_RATE_LIMIT={"per_second": 1, "burst": 1})
    endpoint = EndpointFactory(tenant_id=None, state__window=100)
    backlog(endpoint, 10)
    assert len(claim(endpoint).deliveries) == 10


def test_endpoints_at_one_host_share_its_bucket(configure: Configure, frozen: Callable[..., None]):
    configure(HOST_RATE_LIMIT={"per_second": 1, "burst": 6})
    urls = ["https://Hooks.example/a", "https://hooks.example:8443/b", "https://hooks.example./c?d=e"]
    same = [EndpointFactory(url=url, state__window=100) for url in urls]
    other = EndpointFactory(url="https://hooks.example.org/", state__window=100)
    for endpoint in (*same, other):
        backlog(endpoint, 9)
    counts = Counter(each.endpoint_id for each in claim(*same, other).deliveries)
    assert sum(counts[each.pk] for each in same) == 6
    assert counts[other.pk] == 6


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("https://a.example/x", "a.example"),
        ("https://A.example.:444?x", "a.example"),
        ("https://user:secret@a.example/", "a.example"),
        ("https://203.0.113.7:8443/x", "203.0.113.7"),
        ("https://[2001:DB8::7]:8443/x", "[2001:db8::7]"),
        ("https://[2001:db8::8]/x", "[2001:db8::8]"),
        ("https://a.example#x", "a.example"),
    ],
)
def test_host_is_derived_from_url(url: str, host: str):
    assert get_host(url) == host


def test_a_large_body_counts_as_many_requests(configure: Configure, frozen: Callable[..., None]):
    """Otherwise, a small replay request could send megabytes per second to any host."""
    configure(HOST_RATE_LIMIT={"per_second": 1, "burst": 50})
    endpoint = EndpointFactory(state__window=100)
    for size, sent in ((200_000, 10), (10, 10)):
        waiting(endpoint, 10, data={"text": "x" * size})
        lease = claim(endpoint)
        load_payloads(ALIAS, lease)
        assert len(lease.deliveries) == sent
    # Ten requests, thirty tokens for their size, and ten more requests.
    assert RateBucket.objects.get(key__startswith="host:").tokens == 0


def test_pruned_bucket_is_recreated_full(configure: Configure, frozen: Callable[..., None]):
    configure(HOST_RATE_LIMIT={"per_second": 1, "burst": 5})
    endpoint = EndpointFactory(state__window=100)
    backlog(endpoint, 30)
    assert take(endpoint) == 5
    RateBucket.objects.all().delete()
    assert [take(endpoint) for _ in range(2)] == [5, 0]


def test_every_applicable_bucket_is_enforced(configure: Configure, frozen: Callable[..., None]):
    configure(
        TENANT_RATE_LIMIT={"per_second": 1, "burst": 9}, HOST_RATE_LIMIT={"per_second": 0.1, "burst": 4}
    )
    endpoint = limited(5, 6, tenant_id="acme")
    backlog(endpoint, 20)
    lease = claim(endpoint)
    assert len(lease.deliveries) == 4
    assert seconds_until_poll(endpoint) == pytest.approx(10, abs=1e-4)
    assert EndpointState.objects.get().tokens == pytest.approx(2)
    assert RateBucket.objects.get(key="tenant:acme").tokens == pytest.approx(5)


def test_unsent_deliveries_refund_shared_bucket(configure: Configure, frozen: Callable[..., None]):
    configure(TENANT_RATE_LIMIT=TENANT_RATE, HOST_RATE_LIMIT=TENANT_RATE)
    endpoint = EndpointFactory(state__window=100)
    waiting(endpoint, 30)
    send(claim(endpoint), stopping=True)()
    assert set(RateBucket.objects.values_list("tokens", flat=True)) == {20.0}
    assert len(claim(endpoint).deliveries) == 20


@pytest.mark.parametrize(
    ("per_second", "burst", "soonest", "latest"), [(10, 1, 0.1, 0.1), (10, 20, 1, 2), (200, 1_000, 2.5, 5)]
)
def test_endpoints_waiting_for_shared_bucket_are_polled_together(
    per_second: float,
    burst: float,
    soonest: float,
    latest: float,
    configure: Configure,
    frozen: Callable[..., None],
):
    """Otherwise, each endpoint would poll for every new token, mostly without getting it."""
    configure(TENANT_RATE_LIMIT={"per_second": per_second, "burst": burst})
    RateBucket.objects.create(key="tenant:acme", tokens=0, updated_at=timezone.now() + timedelta(hours=1))
    endpoints = EndpointFactory.create_batch(5, tenant_id="acme", state__window=100)
    for endpoint in endpoints:
        backlog(endpoint, 5)
    claim(*endpoints)
    (wait,) = {seconds_until_poll(endpoint) for endpoint in endpoints}
    assert soonest <= wait <= latest + 1e-4


def test_delayed_lease_does_not_move_bucket_time_backward(
    configure: Configure, monkeypatch: pytest.MonkeyPatch
):
    """A lease reads the time when it locks its state rows. Another lease may have used the bucket since."""
    configure(TENANT_RATE_LIMIT={"per_second": 10, "burst": 10})
    endpoint = EndpointFactory(tenant_id="acme", state__window=100)
    backlog(endpoint, 100)
    base = timezone.now() + timedelta(hours=1)
    from webhooks_app.db import transactions

    taken = 0
    for _ in range(20):
        for ahead in (1.0, 0.5):
            timestamp = base + timedelta(seconds=ahead)
            monkeypatch.setattr(transactions, "translate", lambda _, timestamp=timestamp: timestamp)
            taken += len(claim(endpoint, senders=1).deliveries)
    assert taken == 10


def run_workers(shares: list[list[Endpoint]], minimum: int) -> tuple[int, float]:
    """Run each worker until `minimum` deliveries are sent, and return the request count and elapsed time."""
    stop, started = threading.Event(), time.monotonic()

    def work(endpoints: list[Endpoint]) -> int:
        count = 0
        while not stop.is_set():
            lease = claim(*endpoints)
            if lease.deliveries:
                count += len(record_with_retries(send(lease)).attempts)
            elif Attempt.objects.count() >= minimum or time.monotonic() - started > TIMEOUT_SECONDS:
                stop.set()
        return count

    counts = in_threads(*[partial(work, mine) for mine in shares])
    return sum(counts), time.monotonic() - started


@pytest.mark.slow
@committed
@pytest.mark.pg
@pytest.mark.parametrize(
    "kind", ["TENANT_RATE_LIMIT", pytest.param("HOST_RATE_LIMIT", marks=pytest.mark.chaos)]
)
def test_eight_workers_share_a_bucket(kind: str, receiver: Receiver, configure: Configure):
    """Each worker has its own endpoint, so only the bucket's lock synchronizes them."""
    configure(**{kind: {"per_second": 40, "burst": 20}})
    endpoints = [
        EndpointFactory(tenant_id="acme", url=f"https://one.example/{n}", state__window=100) for n in range(8)
    ]
    emit_for("acme", 60)
    inline.fan_out()
    created, seconds = run_workers([[each] for each in endpoints], 80)
    # A busy machine may leave tokens unused. Tests with a frozen clock check the exact number.
    assert 80 <= created <= 40 * seconds + 20
    assert Delivery.objects.filter(state="delivered").count() == created == len(receiver.requests)


@pytest.mark.slow
@committed
@pytest.mark.pg
def test_eight_workers_with_many_buckets_do_not_deadlock(
    receiver: Receiver, configure: Configure, caplog: pytest.LogCaptureFixture
):
    """The workers concurrently lease different endpoints, create buckets and refund tokens."""
    rate = {"per_second": 2_000, "burst": 5}
    configure(TENANT_RATE_LIMIT=rate, HOST_RATE_LIMIT=rate)
    endpoints = [
        EndpointFactory(tenant_id=f"t{n % 3}", url=f"https://{n % 4}.example/", state__window=100)
        for n in range(24)
    ]
    for tenant in ("t0", "t1", "t2"):
        emit_for(tenant, 30)
    inline.fan_out()

    def work(mine: list[Endpoint]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while Delivery.objects.filter(endpoint__in=mine, state="pending").exists():
            assert time.monotonic() < deadline, "it does not come to an end"
            record_with_retries(send(claim(*mine), stopping=random.random() < 0.2))

    with caplog.at_level("INFO", logger="webhooks_app.pipeline"):
        in_threads(*[partial(work, endpoints[index::8]) for index in range(8)])
    assert caplog.text.count("DeadlockDetected") < 5  # A wrong lock order would cause dozens.
    check_invariants()


@pytest.mark.slow
@committed
@pytest.mark.pg
def test_eight_workers_respect_endpoint_rate_limit(receiver: Receiver):
    endpoint = limited(50, 25)
    emit_for(endpoint, 400)
    inline.fan_out()
    created, seconds = run_workers([[endpoint]] * 8, 100)
    assert 100 <= created <= 50 * seconds + 25


def test_partial_token_allows_no_request(frozen: Callable[..., None]):
    endpoint = limited(1, 1)
    backlog(endpoint, 5)
    assert take(endpoint) == 1
    frozen(0.99)
    assert take(endpoint) == 0
    frozen(0.01)
    assert take(endpoint) == 1


def test_recording_results_preserves_tokens(receiver: Receiver, frozen: Callable[..., None]):
    endpoint = limited(1, 10)
    waiting(endpoint, 4)
    send(claim(endpoint))()
    assert EndpointState.objects.get().tokens == pytest.approx(6)


def test_bucket_with_future_timestamp_gains_no_tokens():
    from webhooks_app.core.retries.rate import count_tokens

    now = datetime(2026, 10, 1, tzinfo=UTC)
    assert count_tokens(Rate(10, 10), 3.0, now + timedelta(seconds=5), now) == 3.0
