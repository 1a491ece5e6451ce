"""Limits on bulk deliveries in a lease, and when throttled endpoints are polled again."""

import pytest

from tests.support.pipeline.breakers import opened
from tests.support.pipeline.driving import ALIAS, claim, keys_of, seconds_until_poll, waiting
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.work import Lease

pytestmark = pytest.mark.django_db

LIVE, BULK = Delivery.Priority.LIVE, Delivery.Priority.BULK


def due(*, live: int = 0, bulk: int = 0, **values: object) -> Endpoint:
    endpoint = EndpointFactory(state__window=100, **values)
    waiting(endpoint, live)
    rows = waiting(endpoint, bulk)
    Delivery.objects.filter(pk__in=[row.pk for row in rows]).update(priority=BULK)
    return endpoint


def take(*endpoints: Endpoint, bulk: int, senders: int = 100, slow_slots: int = 100) -> Lease:
    return claim_deliveries(
        ALIAS, Capacity(senders, slow_slots, bulk_slots=bulk), db_now(ALIAS), keys_of(endpoints)
    )


def taken(lease: Lease, priority: int) -> int:
    return sum(each.priority == priority for each in lease.deliveries)


def test_excess_bulk_work_is_throttled_and_live_work_keeps_its_slots():
    endpoint = due(live=60, bulk=60)
    lease = take(endpoint, bulk=0)
    assert (taken(lease, LIVE), taken(lease, BULK)) == (50, 0)
    assert seconds_until_poll(endpoint, lease) == pytest.approx(0.05)


def test_bulk_allowance_is_shared_by_all_endpoints():
    endpoints = [due(bulk=8) for _ in range(3)]
    lease = take(*endpoints, bulk=10)
    assert taken(lease, BULK) == 10
    assert taken(take(*endpoints, bulk=100), BULK) == 14
    assert not claim(*endpoints).deliveries


def test_endpoint_without_remaining_bulk_work_is_not_throttled():
    endpoint = due(live=1, bulk=5)
    lease = take(endpoint, bulk=5)
    assert (taken(lease, LIVE), taken(lease, BULK)) == (1, 5)
    assert seconds_until_poll(endpoint) == pytest.approx(30, abs=2), "when the claim lapses"


def test_poll_is_delayed_when_no_request_slot_is_free():
    """A throttled endpoint is polled as soon as bulk work is allowed, which would cause a busy loop here."""
    endpoint = due(bulk=20)
    EndpointState.objects.update(window=5)
    lease = take(endpoint, bulk=2, slow_slots=0)
    assert (lease.deliveries, lease.has_more) == ((), False)
    assert seconds_until_poll(endpoint, lease) == pytest.approx(0.05)


def test_poll_is_delayed_when_no_rate_token_is_available():
    endpoint = due(bulk=20, rate_limit={"per_second": 0.1, "burst": 2})
    lease = take(endpoint, bulk=10)
    assert (taken(lease, BULK), lease.has_more) == (2, False)
    assert seconds_until_poll(endpoint, lease) == pytest.approx(10, abs=1)


def test_probe_ignores_bulk_allowance():
    endpoint = opened("exponential")
    Delivery.objects.filter(pk__in=[row.pk for row in waiting(endpoint, 3)]).update(priority=BULK)
    lease = take(endpoint, bulk=0)
    assert [each.trigger for each in lease.deliveries] == ["probe"]


@pytest.mark.parametrize(("live", "bulk", "expected"), [(1, 0, True), (1, 5, True), (0, 5, False)])
def test_lease_distinguishes_live_from_bulk_work(live: int, bulk: int, expected: bool):
    assert claim(due(live=live, bulk=bulk)).is_live is expected


def test_ping_does_not_count_as_live_work():
    lease = claim(opened("exponential"))
    assert [each.is_ping for each in lease.deliveries] == [True]
    assert not lease.is_live
