"""Status and health of an endpoint, from its rows."""

import json
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.actions.builders import make_delivery, make_endpoint
from tests.support.api.rows import attempt
from webhooks_app.core.compression import compress_headers
from webhooks_app.models import Endpoint, EndpointState, RateBucket
from webhooks_app.ops.health import Health

pytestmark = pytest.mark.django_db

NOW = timezone.now()
SOON, BEFORE = NOW + timedelta(minutes=1), NOW - timedelta(minutes=1)
ALIAS = "default"


def known(endpoint: Endpoint | None = None, **values: Any) -> Endpoint:
    """Return an endpoint with the specified state."""
    row = endpoint or make_endpoint()
    EndpointState.objects.filter(pk=row.pk).update(**values)
    return Endpoint.objects.select_related("state").get(pk=row.pk)


def seen(row: Endpoint | None = None, **values: Any) -> Health:
    return Health(row or known(**values), NOW)


@pytest.mark.parametrize(
    ("owner", "until", "shown"),
    [("n-1", SOON, "n-1"), ("n-1", BEFORE, None), ("n-1", None, None), ("", SOON, None)],
)
def test_owner_is_reported_while_its_claim_is_valid(owner, until, shown):
    assert seen(owner=owner, owner_until=until).owner == shown


def test_delivering_is_true_while_a_claim_is_valid():
    expired, alive = {"a": [BEFORE.timestamp(), 3]}, {"b": [NOW.timestamp(), 1]}
    assert [seen(claims=each).delivering for each in (None, expired, expired | alive)] == [False, False, True]


def test_owner_is_reported_while_requests_are_in_flight():
    row = known(owner="n-1", owner_until=BEFORE, claims={"token": [SOON.timestamp(), 1]})
    found = seen(row)
    assert (found.owner, found.delivering) == ("n-1", True)


def test_new_endpoint():
    found = seen()
    assert (found.delivering, found.owner, found.ever_matched, found.lag.deliveries) == (
        False,
        None,
        False,
        0,
    )


@pytest.mark.parametrize(
    ("policy", "failures", "since", "expected"),
    [
        ({"policy": "standard"}, 0, None, 0.0),
        ({"policy": "standard"}, 50, timedelta(days=2), 0.5),
        ({"policy": "standard"}, 1000, timedelta(hours=6), 0.25),
        ({"policy": "standard"}, 1000, timedelta(days=3), 1.0),
        ({"policy": "strict"}, 9, timedelta(hours=72), 0.6),
        ({"policy": "strict", "policy_overrides": {"auto_disable": False}}, 9, timedelta(hours=72), None),
        ({"policy": "exponential"}, 1000, timedelta(days=30), None),
        ({"policy": "quick"}, 1000, timedelta(days=30), None),
    ],
)
def test_disable_progress(policy, failures, since, expected):
    start = None if since is None else NOW - since
    last = None if since is None else NOW
    row = known(
        make_endpoint(**policy),
        consecutive_failures=failures,
        first_failure_at=start,
        last_failure_at=last,
        failing_from=start,
    )
    assert seen(row).disable_progress == (None if expected is None else pytest.approx(expected))


def test_expired_hold_is_not_reported():
    assert seen(hold_until=SOON).hold_until == SOON
    assert seen(hold_until=BEFORE).hold_until is None


def test_backlog():
    row = known()
    make_delivery(row, due_at=BEFORE)
    found = seen(row)
    assert (found.backlog_seconds, found.lag.seconds, found.sample.attempts) == (60.0, 60.0, 0)


def test_query_count(django_assert_num_queries):
    found = seen()
    with django_assert_num_queries(0):
        assert (found.disable_progress, found.window, found.hold_until, found.owner) == (0.0, 4, None, None)
    with django_assert_num_queries(3):
        assert [(found.ever_matched, found.sample.attempts, found.limited_by)] * 2 == [(False, 0, None)] * 2
    with django_assert_num_queries(2):
        assert found.lag.deliveries == 0


@pytest.mark.parametrize("encode", [str, compress_headers])
def test_cause_uses_the_response_of_an_earlier_matching_failure(django_assert_num_queries, encode):
    """Only the first few consecutive failures store their response."""
    row = known(consecutive_failures=3, last_error="status_4xx", progress_at=timezone.now())
    values = {"status": "failed", "error": "status_4xx", "http_status": 403}
    headers = [["CF-Mitigated", "challenge"], *[["Vary", "Accept"]] * 5]
    attempt(row, **values, reply_headers=json.loads(encode(json.dumps(headers))))
    attempt(row, **values)
    attempt(row)
    with django_assert_num_queries(2):
        cause = seen(row).cause
    assert cause is not None
    assert cause.message == "The receiver's firewall (Cloudflare) blocked the request with 403 Forbidden."


def test_cause_falls_back_to_the_last_error():
    cause = seen(consecutive_failures=1, last_error="timeout").cause
    assert cause is not None
    assert cause.code == "timeout"


def test_healthy_endpoint_has_no_cause(django_assert_num_queries):
    row = known(last_error="timeout", progress_at=timezone.now())
    with django_assert_num_queries(1):  # Whether all sending is paused.
        assert seen(row).cause is None


HOST = "host:hooks.customer.com"


@pytest.mark.parametrize(
    ("state", "empty", "shown"),
    [
        ({}, [], None),
        ({"tokens": 0.5, "tokens_at": NOW}, [], "webhook"),
        ({}, ["tenant:acme"], "tenant"),
        ({}, [HOST], "host"),
        ({"failed": 1}, [f"unproven:{HOST}"], "unproven"),
        ({"failed": 1, "last_success_at": BEFORE}, [f"unproven:{HOST}"], None),
    ],
)
def test_the_rate_limit_that_deliveries_wait_for_is_named(network, state, empty, shown):
    rate = {"per_second": 1, "burst": 5}
    network(TENANT_RATE_LIMIT=rate, HOST_RATE_LIMIT=rate)
    for key in (HOST, "tenant:acme"):
        RateBucket.objects.create(key=key, tokens=0 if key in empty else 5, updated_at=NOW)
    RateBucket.objects.create(key=f"unproven:{HOST}", tokens=0, updated_at=NOW)
    row = known(make_endpoint(rate_limit=rate), **state)
    assert seen(row).limited_by is None
    make_delivery(row, due_at=BEFORE)
    assert seen(row).limited_by == shown
