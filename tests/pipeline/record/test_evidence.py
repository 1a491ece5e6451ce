"""Stored attempt details explain a failure, but large error responses cannot fill the disk."""

import os
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.pipeline.breakers import opened
from tests.support.pipeline.driving import ALIAS, attempt, attempts_of, claim, send_without_recording, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.core.retries.overrides import DEFAULT_BOUNDS
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, Delivery, Endpoint, RateBucket
from webhooks_app.net.request import Request
from webhooks_app.net.responses import MAX_HEADER_BYTES
from webhooks_app.pipeline.record.attempts import DETAILED_ATTEMPTS, TRUNCATED_BODY_BYTES
from webhooks_app.pipeline.sending.in_flight import load_lease_configs
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

LARGE = DEFAULT_BOUNDS.max_reply_bytes


def attempts(endpoint: Endpoint, count: int) -> None:
    """Attempt the endpoint's deliveries repeatedly."""
    for _ in range(count):
        Delivery.objects.filter(state="pending").update(due_at=timezone.now())
        attempt(endpoint)


def sizes(delivery: Delivery) -> list[int]:
    return [len(bytes(row.reply_body)) for row in attempts_of(delivery)]


def test_first_and_last_failures_keep_their_responses(receiver: Receiver, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "UNPROVEN_RATE_LIMIT": None}
    endpoint = EndpointFactory(policy_overrides={"waits": [5] * 6, "breaker": False})
    first, second = waiting(endpoint, 2)
    receiver.always(endpoint, reply(500, body=b"x" * LARGE, server="x"))
    attempts(endpoint, 7)
    assert Delivery.objects.get(pk=first.pk).state == "exhausted"
    assert (
        sizes(first)
        == sizes(second)
        == [LARGE] + [TRUNCATED_BODY_BYTES] * (DETAILED_ATTEMPTS - 1) + [0] * 3 + [TRUNCATED_BODY_BYTES]
    )
    reported = [bool(row.reply_headers) for row in attempts_of(first)]
    assert reported == [True] * DETAILED_ATTEMPTS + [False] * 3 + [True]


def test_only_the_newest_intermediate_response_is_kept(receiver: Receiver, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "UNPROVEN_RATE_LIMIT": None}
    endpoint = EndpointFactory(policy_overrides={"waits": [5] * 9, "breaker": False})
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(500, body=b"x" * LARGE))
    attempts(endpoint, 6)
    receiver.always(endpoint, AttemptResult(error="timeout"))
    attempts(endpoint, 1)
    assert sizes(delivery)[DETAILED_ATTEMPTS:] == [0, 0, TRUNCATED_BODY_BYTES, 0]


def test_a_replaced_response_is_charged_once_and_stays_if_the_quota_is_used_up(
    receiver: Receiver, settings: Any
):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "UNPROVEN_RATE_LIMIT": None}
    endpoint = EndpointFactory(tenant_id="a", policy_overrides={"waits": [5] * 9, "breaker": False})
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(500, body=b"x" * LARGE))
    attempts(endpoint, 4)
    bucket = RateBucket.objects.filter(key="storage:webhooks:tenant:a")
    paused_refill = timezone.now() + timedelta(hours=1)
    bucket.update(tokens=5_000, updated_at=paused_refill)
    attempts(endpoint, 1)
    assert bucket.get().tokens == pytest.approx(5_000 - 1_024, abs=20)
    bucket.update(tokens=0, updated_at=paused_refill)
    attempts(endpoint, 1)
    assert sizes(delivery)[DETAILED_ATTEMPTS:] == [0, TRUNCATED_BODY_BYTES]


@pytest.mark.slow
@pytest.mark.pg
def test_storage_per_event_is_bounded(receiver: Receiver, settings: Any):
    """Twenty endpoints with long URLs each fail thirty times with the largest storable response.

    The size includes the replaced responses, because no vacuum runs during the test.
    """
    settings.WEBHOOKS = {**settings.WEBHOOKS, "UNPROVEN_RATE_LIMIT": None}
    long, overrides = "p" * 1_900, {"waits": [5] * 29, "breaker": False, "auto_disable": False}
    urls = [f"https://receiver-{index}.example/{long}" for index in range(20)]
    endpoints = [EndpointFactory(tenant_id="a", url=url, policy_overrides=overrides) for url in urls]
    for endpoint in endpoints:
        receiver.always(endpoint, fail_with_long_body)
    emit_for(endpoints[0], 1)
    inline.fan_out()
    before = size_of_attempts()
    for _ in range(30):
        Delivery.objects.filter(state="pending").update(due_at=timezone.now())
        attempt(*endpoints)
    assert Attempt.objects.count() == 20 * 30
    assert size_of_attempts() - before < 2_300_000


def fail_with_long_body(_: Request) -> AttemptResult:
    return reply(500, body=os.urandom(LARGE), x=os.urandom(MAX_HEADER_BYTES // 2).hex())


def size_of_attempts() -> int:
    """Return the table's size in bytes, including indexes and TOAST data."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_total_relation_size('webhooks_app_attempt')")
        return int(cursor.fetchone()[0])


def test_success_and_ping_responses_are_truncated(receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(200, body=b"x" * LARGE))
    attempts(endpoint, 1)
    assert sizes(delivery) == [TRUNCATED_BODY_BYTES]
    probed = opened("strict")
    receiver.always(probed, reply(500, body=b"x" * LARGE))
    inline.deliver()
    assert len(bytes(Attempt.objects.get(trigger="probe").reply_body)) == TRUNCATED_BODY_BYTES


@pytest.mark.usefixtures("receiver")
def test_attempt_records_url_used_for_request():
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    sending, configs = send_without_recording(endpoint)
    Endpoint.objects.filter(pk=endpoint.pk).update(url="https://moved.example/", revision=2)
    waiting(endpoint)
    load_lease_configs(ALIAS, claim(endpoint), configs)
    sending.record(ALIAS)
    assert attempts_of(delivery)[0].url == endpoint.url
