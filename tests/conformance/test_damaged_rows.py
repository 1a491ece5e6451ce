"""Corrupt rows fail with a specific error code and do not block other deliveries."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.conformance.consumer import Consumer
from tests.conformance.driving import delivery
from tests.support.actions.builders import make_endpoint
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointSecret

Emit = Callable[..., str]
SEALED_ELSEWHERE = {"name": "X-Key", "secret": True, "sealed": "whs1.0.0.0"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"headers": [{"name": "X-A", "value": "a\r\nX-Injected: 1"}]}, "invalid_url"),
        ({"headers": [{"name": "X Y", "value": "1"}]}, "invalid_url"),
        ({"headers": [{"name": "Host", "value": "evil.net"}]}, "invalid_url"),
        ({"headers": [{"name": "X-A", "value": 7}]}, "invalid_url"),
        ({"headers": [{"name": "X-A"}]}, "invalid_url"),
        ({"headers": [{"name": "X-A", "secret": True}]}, "invalid_url"),
        ({"headers": ["X-A: 1"]}, "invalid_url"),
        ({"headers": 7}, "invalid_url"),
        ({"headers": [SEALED_ELSEWHERE]}, "secret_unavailable"),
        ({"method": "GET /"}, "invalid_url"),
        ({"url": "nonsense"}, "invalid_url"),
        ({"url": "http://hooks.customer.com/"}, "invalid_url"),
        ({"url": "https://127.1/"}, "ssrf_blocked"),
    ],
    ids=str,
)
def test_corrupt_endpoint_fails_with_error_code(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, changes: dict[str, Any], error: str
):
    damaged = make_endpoint(url=consumer.url)
    Endpoint.objects.filter(pk=damaged.pk).update(**changes)
    emit()
    (attempt,) = Attempt.objects.filter(endpoint=damaged)
    assert (attempt.status, attempt.error, attempt.http_status) == ("failed", error, None)
    assert Delivery.objects.get(endpoint=endpoint).state == "delivered"
    assert [one.headers["webhook-endpoint-id"] for one in consumer.requests] == [endpoint.public_id]


@pytest.mark.parametrize(
    "changes",
    [{"policy": "of a later version"}, {"policy_overrides": {"waits": "x"}}, {"policy_overrides": []}],
)
def test_invalid_policy_falls_back(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, changes: dict[str, Any]
):
    Endpoint.objects.update(**changes)
    emit()
    assert delivery().state == "delivered"


@pytest.mark.parametrize("changes", [{"events": 7}, {"events": [7]}, {"identity_ids": "x"}], ids=str)
def test_invalid_filters_match_nothing_and_do_not_block_others(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, changes: dict[str, Any]
):
    damaged = make_endpoint(url=consumer.url)
    Endpoint.objects.filter(pk=damaged.pk).update(**changes)
    emit()
    assert delivery().endpoint_id == endpoint.pk
    assert delivery().state == "delivered"


@pytest.mark.parametrize(
    ("changes", "error"),
    [({"scheme": "v9"}, "internal_error"), ({"sealed": "whs1.not"}, "secret_unavailable")],
)
def test_invalid_key_signs_nothing(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, changes: dict[str, Any], error: str
):
    """An unknown scheme is treated as a custom scheme that is missing from the settings."""
    EndpointSecret.objects.update(**changes)
    emit()
    assert (consumer.requests, delivery().last_error) == ([], error)


def test_an_endpoint_without_any_key_signs_nothing(endpoint: Endpoint, emit: Emit, consumer: Consumer):
    EndpointSecret.objects.all().delete()
    emit()
    assert (consumer.requests, delivery().last_error) == ([], "secret_unavailable")
