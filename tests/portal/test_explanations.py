"""The portal explains a missing setting to developers, and delayed events to customers."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.api import rows
from tests.support.pages.portal import text_of
from webhooks_app.models import EndpointState, RateBucket
from webhooks_app.pipeline.scheduling.limits import get_shared_limits


@pytest.mark.parametrize("debug", [True, False])
def test_missing_resolver_is_named_to_developers(
    visitor: Callable[[str], Client], settings: Any, caplog: pytest.LogCaptureFixture, debug: bool
) -> None:
    settings.WEBHOOKS, settings.DEBUG = {**settings.WEBHOOKS, "ACTOR_RESOLVER": None}, debug
    response = visitor("jo@acme").get("/portal/")
    assert response.status_code == 403
    assert ("ACTOR_RESOLVER" in text_of(response)) is debug
    assert 'WEBHOOKS["ACTOR_RESOLVER"] is not set' in caplog.text


def test_staff_see_what_the_resolver_returned(admin_client: Client) -> None:
    assert "returned None for this user" in text_of(admin_client.get("/portal/"))


def test_endpoint_page_says_what_is_waiting_and_why(visitor: Callable[[str], Client]) -> None:
    client, endpoint, now = visitor("jo@acme"), rows.endpoint("acme"), timezone.now()
    url, later = f"/portal/{endpoint.public_id}/", now + timedelta(hours=1)
    for _ in range(3):
        rows.delivery(endpoint, due_at=now - timedelta(minutes=1))
    assert "pending" not in text_of(client.get(url))
    [key] = (
        key
        for key in get_shared_limits("acme", None, endpoint.url, unproven=False)
        if key.startswith("tenant")
    )
    RateBucket.objects.update_or_create(key=key, defaults={"tokens": 0, "updated_at": later})
    assert "3 events are pending The account has reached the rate limit" in text_of(client.get(url))
    EndpointState.objects.update(hold_until=later)
    assert "3 events are pending The receiving server asked for a pause" in text_of(client.get(url))


def test_delivery_page_keeps_the_digits_of_numbers(visitor: Callable[[str], Client]) -> None:
    endpoint = rows.endpoint("acme")
    delivery = rows.delivery(endpoint, attempts=1)
    rows.attempt(endpoint, delivery, reply_body=b'{"total":10.50}')
    assert ": 10.50" in text_of(visitor("jo@acme").get(f"/portal/deliveries/{delivery.public_id}/"))
