"""Delivery data counts toward the endpoint owner's storage quota.

Less is stored once the quota is used up.
"""

import os
import threading
from collections.abc import Callable
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.pipeline.driving import attempt, committed, in_threads, run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.core.retries.overrides import DEFAULT_BOUNDS
from webhooks_app.core.states import AttemptResult
from webhooks_app.db import transactions as path_clock
from webhooks_app.models import Attempt, Delivery, RateBucket, Statistic
from webhooks_app.net.request import Request
from webhooks_app.net.responses import MAX_HEADER_BYTES
from webhooks_app.pipeline.emitting.quotas import ROW_BYTES
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
Configure = Callable[..., None]

LIMIT = 10 * 1024**3
LARGE = DEFAULT_BOUNDS.max_reply_bytes
FAILURE = reply(500, body=b"x" * LARGE, server="x")
# Every failure is permanent and sends an operational event to the tenant's other endpoints.
NOTIFYING_OVERRIDES = {"waits": [], "notify_tenant": True, "breaker": False, "auto_disable": False}


@pytest.fixture(autouse=True)
def frozen_clock(monkeypatch: pytest.MonkeyPatch, configure: Configure) -> None:
    """Freeze the clock, because the quota refills every second, and send all deliveries immediately."""
    now = timezone.now().replace(second=0) + timedelta(minutes=1)  # Statistics are grouped by minute.
    monkeypatch.setattr(path_clock, "translate", lambda _: now)
    configure(**dict.fromkeys(("HOST_RATE_LIMIT", "TENANT_RATE_LIMIT", "UNPROVEN_RATE_LIMIT")))


def set_remaining_bytes(owner: str, size: float) -> None:
    RateBucket.objects.create(
        key=f"storage:webhooks:{owner}", tokens=size, updated_at=path_clock.db_now("default")
    )


def charged() -> dict[str, float]:
    """Return the bytes charged to each owner."""
    rows = RateBucket.objects.filter(key__startswith="storage:webhooks:")
    return {row.key.removeprefix("storage:webhooks:"): LIMIT - row.tokens for row in rows}


def size_of_tables() -> int:
    """Return the size in bytes of all of the app's tables, including indexes and TOAST data."""
    with connection.cursor() as cursor:
        cursor.execute(
            """SELECT sum(pg_total_relation_size(oid)) FROM pg_class
            WHERE relkind = 'r' AND relname LIKE 'webhooks_app_%'"""
        )
        return int(cursor.fetchone()[0])


def fail_with_long_body(_: Request) -> AttemptResult:
    return reply(500, body=os.urandom(LARGE), x=os.urandom(MAX_HEADER_BYTES // 2 - 1).hex())


def test_owner_over_quota_still_gets_disabled_event(receiver: Receiver):
    """One tenant with constantly failing endpoints could exhaust its partner's quota."""
    partner = PartnerFactory()
    gone = EndpointFactory(tenant_id=TenantFactory(partner=partner).pk, policy_overrides={"waits": []})
    listener = EndpointFactory(tenant_id=None, partner_id=partner.pk, events=["webhook.*"])
    receiver.always(gone, reply(410))
    set_remaining_bytes(f"partner:{partner.pk}", 0)
    emit_for(gone)
    inline.run()
    notifications = Delivery.objects.filter(endpoint=listener).values_list("event__type", flat=True)
    assert list(notifications) == ["webhook.disabled"]


@pytest.mark.slow
@pytest.mark.pg
def test_cascading_failure_events_are_charged(receiver: Receiver):
    """One event causes 400 requests, but only 20 were charged when it was submitted."""
    endpoints = EndpointFactory.create_batch(
        20, tenant_id="a", state__window=100, policy_overrides=NOTIFYING_OVERRIDES
    )
    for endpoint in endpoints:
        receiver.always(endpoint, fail_with_long_body)
    before = size_of_tables()
    emit_for("a", 3)
    run_pipeline()
    run_pipeline()
    assert Attempt.objects.count() == 3 * 400
    assert charged()["tenant:a"] > (size_of_tables() - before) / 2


def test_ordinary_deliveries_incur_no_extra_charge(receiver: Receiver):
    endpoint = EndpointFactory()
    receiver.always(endpoint, reply(200, body=b"x" * (ROW_BYTES - 100), server="x"))
    waiting(endpoint, 3)
    attempt(endpoint)
    assert Attempt.objects.count() == 3
    assert not charged()


def test_endpoint_owner_is_charged(receiver: Receiver):
    partner = PartnerFactory()
    tenant = TenantFactory(partner=partner)
    owners = ({"tenant_id": tenant.pk}, {"tenant_id": None, "partner_id": partner.pk}, {"tenant_id": None})
    endpoints = [EndpointFactory(**owner) for owner in owners]
    for endpoint in endpoints:
        receiver.always(endpoint, FAILURE)
    emit_for(tenant.pk)
    run_pipeline()
    assert Attempt.objects.count() == 3
    first = LARGE + len('[["server", "x"]]') - ROW_BYTES
    assert charged() == {f"tenant:{tenant.pk}": first, f"partner:{partner.pk}": first}


@pytest.mark.parametrize("limit", [LIMIT, None])
def test_responses_are_not_stored_over_quota(limit: int | None, receiver: Receiver, configure: Configure):
    """Failure events to the owner's endpoints stop too.

    The overdraft is reserved for configuration changes.
    """
    configure(TENANT_STORAGE_BYTES=limit)
    endpoints = EndpointFactory.create_batch(2, tenant_id="a", policy_overrides=NOTIFYING_OVERRIDES)
    platform = EndpointFactory(tenant_id=None, events=["webhook.attempt_exhausted"])
    for endpoint in endpoints:
        receiver.always(endpoint, FAILURE)
    set_remaining_bytes("tenant:a", 100)
    emit_for("a")
    run_pipeline()
    run_pipeline()
    kept = Attempt.objects.filter(event_type="order.paid")
    assert [(row.http_status, row.error) for row in kept] == [(500, "status_5xx")] * 2
    whole = ([["server", "x"]], LARGE) if limit is None else ([], 0)
    assert [(row.reply_headers, len(bytes(row.reply_body))) for row in kept] == [whole] * 2
    assert Delivery.objects.filter(endpoint=platform).count() == 2
    assert Delivery.objects.filter(endpoint__in=endpoints).count() == (4 if limit is None else 2)
    assert RateBucket.objects.get().tokens == (100 if limit is None else 0)


def test_only_first_and_last_attempts_are_stored_over_quota(receiver: Receiver, clock: Clock):
    """Otherwise, a tenant whose endpoints all fail could keep filling the disk with attempts."""
    endpoint = EndpointFactory(policy_overrides={"breaker": False, "auto_disable": False, "waits": [5] * 9})
    receiver.always(endpoint, FAILURE)
    set_remaining_bytes(f"tenant:{endpoint.tenant_id}", -LIMIT)
    emit_for(endpoint)
    for _ in range(10):
        run_pipeline()
        clock.advance(seconds=10)
    assert len(receiver.requests) == 10
    assert list(Attempt.objects.order_by("number").values_list("number", flat=True)) == [1, 2, 3, 10]


@committed
@pytest.mark.pg
def test_locked_quota_row_does_not_block_deliveries(receiver: Receiver):
    endpoint = EndpointFactory(tenant_id="a")
    receiver.always(endpoint, FAILURE)
    waiting(endpoint)
    set_remaining_bytes("tenant:a", LIMIT)
    locked, done = threading.Event(), threading.Event()

    def hold() -> None:
        with transaction.atomic():
            RateBucket.objects.select_for_update().get()
            locked.set()
            assert done.wait(20)

    def record() -> None:
        locked.wait(5)
        attempt(endpoint)
        done.set()

    in_threads(hold, record)
    assert len(bytes(Attempt.objects.get().reply_body)) == LARGE


def test_tenant_over_quota_cannot_create_counter_row_per_status(receiver: Receiver):
    """Otherwise, a receiver that varies its status code would add an uncharged row with each retry."""
    endpoint = EndpointFactory()
    set_remaining_bytes(f"tenant:{endpoint.tenant_id}", 0)
    waiting(endpoint)
    for status in (500, 502, 504, 507):
        receiver.always(endpoint, reply(status))
        attempt(endpoint)
        Delivery.objects.update(due_at=path_clock.db_now("default"))
    rows = Statistic.objects.order_by("count").values_list("event_type", "http_status", "count")
    assert [(bool(event_type), *rest) for event_type, *rest in rows] == [(True, 500, 1), (False, 0, 3)]
