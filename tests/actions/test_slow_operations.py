"""Limits on slow operations, per process and per owner."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, partner, tenant
from tests.support.forking import run_in_child
from tests.support.net.servers import Server, hangs
from webhooks_app.actions.access import quotas as module
from webhooks_app.actions.access.actor import Actor
from webhooks_app.actions.access.quotas import WAIT_BUDGET, limit_slow_operation
from webhooks_app.actions.deliveries import attempt as sending
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.jobs.bulk_retry import count_retryable
from webhooks_app.actions.jobs.recover import count_recoverable
from webhooks_app.db import transactions
from webhooks_app.exceptions import TooManyRequests
from webhooks_app.models import Endpoint, RateBucket
from webhooks_app.pipeline.sending import manual

pytestmark = pytest.mark.django_db

PLATFORM = Actor("key", "key_9", scope="platform", permissions=tenant().permissions)


@pytest.fixture(autouse=True)
def high_process_limit(network: Callable[..., None]) -> None:
    """Raise the process limit so that only the callers' budgets apply."""
    network(MAX_WAITING_REQUESTS=100)


def remaining_slots(actor: Actor, *, seconds: float = 10) -> int:
    """Return how many more concurrent slow operations a caller can start, up to 20."""
    with ExitStack() as stack:
        for count in range(20):
            try:
                stack.enter_context(limit_slow_operation(actor, seconds))
            except TooManyRequests:
                return count
    return 20


@pytest.mark.parametrize("actor", [tenant(), partner(), PLATFORM], ids=["tenant", "partner", "platform key"])
def test_three_receivers_that_hang_use_up_a_budget(actor: Actor):
    assert remaining_slots(actor) == 3
    # No time was used, so the whole reservation is refunded.
    assert remaining_slots(actor) == 3


def test_budget_is_shared_per_owner():
    other_key = Actor("key", "key_5", scope="tenant", scope_id="acme", permissions=tenant().permissions)
    same_name = partner("acme")
    other_platform = Actor("key", "key_8", scope="platform", permissions=tenant().permissions)
    with limit_slow_operation(tenant(), WAIT_BUDGET.burst), limit_slow_operation(PLATFORM, WAIT_BUDGET.burst):
        assert [remaining_slots(each) for each in (tenant(), other_key, PLATFORM)] == [0, 0, 0]
        assert [remaining_slots(each) for each in (tenant("globex"), same_name, other_platform)] == [3, 3, 3]
        assert remaining_slots(OPERATOR) == 20


def test_budget_reserved_by_a_dead_process_refills():
    at_death = timezone.now() - timedelta(seconds=45)
    RateBucket.objects.create(key="waiting:tenant:acme", tokens=0, updated_at=at_death)
    assert remaining_slots(tenant()) == 2


@pytest.mark.parametrize("ask", [count_recoverable, count_retryable])
def test_counting_millions_of_rows_is_charged_like_waiting(ask: Callable[..., int]):
    """Thirty such requests a minute would keep the database permanently busy."""
    row, since = make_endpoint(tenant_id="acme"), timezone.now() - timedelta(days=1)
    assert ask(tenant(), endpoint=row, since=since) == 0
    RateBucket.objects.filter(key="waiting:tenant:acme").update(tokens=0)
    with pytest.raises(TooManyRequests):
        ask(tenant(), endpoint=row, since=since)


def test_used_time_is_not_refunded(monkeypatch: pytest.MonkeyPatch):
    now = timezone.now()
    monkeypatch.setattr(transactions, "translate", lambda _: now)
    timestamps = iter([0.0, 25.0])
    monkeypatch.setattr(module, "monotonic", lambda: next(timestamps))
    with limit_slow_operation(tenant(), WAIT_BUDGET.burst):
        pass
    assert RateBucket.objects.get().tokens == pytest.approx(WAIT_BUDGET.burst - 25, abs=0.5)
    with pytest.raises(TooManyRequests) as caught, limit_slow_operation(tenant(), 20):
        pass
    assert (caught.value.limit, caught.value.retry_after) == ("waiting", pytest.approx(20, abs=1))


def test_process_limit_applies_to_all_callers(network: Callable[..., None]):
    network(MAX_WAITING_REQUESTS=2)
    with limit_slow_operation(OPERATOR, 1), limit_slow_operation(tenant("a"), 1):
        with pytest.raises(TooManyRequests) as caught, limit_slow_operation(tenant("b"), 1):
            pass
        assert (caught.value.limit, caught.value.retry_after) == ("process", 1)
    assert not RateBucket.objects.filter(key="waiting:tenant:b").exists()


def test_one_staff_user_can_use_half_of_the_slots(network: Callable[..., None]):
    """Otherwise one staff user could block the tests of all customers."""
    network(MAX_WAITING_REQUESTS=4)
    with limit_slow_operation(OPERATOR, 1), limit_slow_operation(OPERATOR, 1):
        with pytest.raises(TooManyRequests), limit_slow_operation(OPERATOR, 1):
            pass
        with limit_slow_operation(tenant(), 1):
            pass


def test_one_tenant_can_use_half_of_the_slots(network: Callable[..., None]):
    network(MAX_WAITING_REQUESTS=4)
    other_key = Actor("key", "key_5", scope="tenant", scope_id="acme", permissions=tenant().permissions)
    with limit_slow_operation(tenant(), 1), limit_slow_operation(other_key, 1):
        with pytest.raises(TooManyRequests) as caught, limit_slow_operation(tenant(), 1):
            pass
        assert caught.value.limit == "process"
        with limit_slow_operation(tenant("globex"), 1), limit_slow_operation(OPERATOR, 1):
            pass


@pytest.mark.once
def test_forked_process_has_all_slots_free(network: Callable[..., None]):
    network(MAX_WAITING_REQUESTS=1)
    with limit_slow_operation(OPERATOR, 1):
        assert remaining_slots(OPERATOR) == 0
        assert run_in_child(lambda: remaining_slots(OPERATOR)) == 1


@pytest.fixture
def unresponsive_endpoint(network: Callable[..., None]) -> Iterator[Endpoint]:
    """An endpoint whose receiver never responds and whose policy has a one-minute timeout."""
    server = Server(hangs)
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[server.port])
    yield make_endpoint(
        url=f"http://hooks.customer.com:{server.port}/", policy_overrides={"total_timeout": 60}
    )
    server.close()


def test_policy_cannot_extend_the_wait(unresponsive_endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch):
    for each in (sending, manual):
        monkeypatch.setattr(each, "MAX_MANUAL_TIMEOUT_SECONDS", 0.2)
    attempts = [
        sending.send_test(tenant(), unresponsive_endpoint),
        resend(tenant(), make_delivery(unresponsive_endpoint)),
    ]
    assert [each.error for each in attempts] == ["timeout", "timeout"]
    assert all(each.duration_ms < 30_000 for each in attempts)
