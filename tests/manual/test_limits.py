"""The examples on the limits of outgoing requests."""

from types import SimpleNamespace

import pytest

from tests.support.manual import DOCS
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.conf import current
from webhooks_app.models import EndpointState
from webhooks_app.pipeline.scheduling.admission import Capacity

PAGE = " ".join((DOCS / "reference/limits.md").read_text("utf-8").split())


def count_requests(endpoint_count, *, is_slow):
    """Let the endpoints of different tenants share 256 requests. Return the smallest share."""
    capacity = Capacity.for_worker(256)
    backlogs = [
        SimpleNamespace(
            endpoint_id=number,
            tenant_id=number,
            partner_id=None,
            slot_owner=(number, None),
            is_new_or_slow=is_slow,
        )
        for number in range(endpoint_count)
    ]
    for endpoint in backlogs * 256:
        if capacity.has_slot_for(endpoint):
            capacity.acquire(endpoint)
    return min(capacity.used_by_owner.values())


def test_shares_of_a_process():
    assert f"three quarters,** or {count_requests(1, is_slow=False)} requests" in PAGE


def test_slow_endpoints_make_room_for_each_other():
    assert [count_requests(count, is_slow=True) for count in (1, 2, 8)] == [87, 33, 7]


def test_rate_limit_is_raised(run_example):
    run_example("reference/limits.md", "TENANT_RATE_LIMIT")
    rate = current().TENANT_RATE_LIMIT
    assert (rate.per_second, rate.burst) == (400, 2000)


@pytest.mark.django_db(transaction=True)
def test_minimum_raises_the_limit_immediately(run_example):
    run_example("howto/slow-receivers.md", "min_in_flight").allow_thirty_requests(EndpointFactory())
    assert EndpointState.objects.get().window == 30


@pytest.mark.django_db(transaction=True)
def test_maximum_is_lowered(run_example):
    endpoint = EndpointFactory()
    run_example("howto/slow-receivers.md", "max_in_flight").allow_two_requests(endpoint)
    endpoint.refresh_from_db()
    assert endpoint.max_in_flight == 2


def test_host_gets_its_own_rate(run_example):
    run_example("howto/slow-receivers.md", "RATE_LIMITS_BY_HOST")
    rate = current().RATE_LIMITS_BY_HOST["hooks.partner.example"]
    assert (rate.per_second, rate.burst) == (9, 50)
