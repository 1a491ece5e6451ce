"""Recovery, delivery and pruning all apply the same retention period."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.actions.receiving import SECRET
from tests.support.net.receiver import Receiver
from webhooks_app.actions.access.visible import get_event
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention.prune import prune
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, Job, Tenant
from webhooks_app.pipeline.events.payloads import read_payloads
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)
SINCE = timezone.now() - 90 * DAY
# Event ages for a tenant with 5 days of retention, and whether each event is retained.
AGES = [(4.9, True), (5.1, False)]


class Host:
    """A TENANCY class with its own retention periods."""

    def partner_of(self, tenant_id: str) -> str | None:
        return None

    def is_suspended(self, tenant_id: str | None, partner_id: str | None) -> bool:
        return False

    def retention_days(self, tenant_id: str) -> int | None:
        return 5 if tenant_id == "short" else None


@pytest.fixture(params=["table", "host"])
def short(request: pytest.FixtureRequest, network: Callable[..., None]) -> None:
    """Give the tenant `short` 5 days of retention. A TENANCY class overrides the Tenant table."""
    if request.param == "host":
        network(TENANCY="tests.actions.test_retention.Host")
    Tenant.objects.create(id="short", retention_days=5 if request.param == "table" else 300)


@pytest.fixture(params=["short", None])
def row(request: pytest.FixtureRequest, receiver: Receiver, network: Callable[..., None]) -> Endpoint:
    """An endpoint of the tenant's own, and one of the platform."""
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
    url = f"http://hooks.customer.com:{receiver.port}/in"
    return make_endpoint(tenant_id=request.param, url=url, secret=SECRET)


def dead(row: Endpoint, days: float) -> Delivery:
    event = make_event(tenant_id="short", age=days * DAY)
    return make_delivery(row, event, state="exhausted", last_error="timeout")


def queued_by(job: Job) -> int:
    run_jobs()
    job.refresh_from_db()
    return job.done


def can_be_resent(delivery: Delivery) -> int:
    try:
        return int(resend(OPERATOR, delivery).status == "succeeded")
    except Conflict:
        return 0


WAYS: dict[str, Callable[[Delivery], int]] = {
    "missed": lambda each: len(list_missed_events(OPERATOR, each.endpoint).rows),
    "missed since": lambda each: len(list_missed_events(OPERATOR, each.endpoint, since=SINCE).rows),
    "replay of ids": lambda each: replay(OPERATOR, each.endpoint, event_ids=[each.event.public_id]).queued,
    "replay of a window": lambda each: replay(OPERATOR, each.endpoint, since=SINCE).queued,
    "recover": lambda each: queued_by(recover(OPERATOR, each.endpoint, since=SINCE)),
    "bulk retry": lambda each: queued_by(bulk_retry(OPERATOR, since=SINCE)),
    "resend": can_be_resent,
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("days", "kept"), AGES)
def test_every_recovery_action_respects_retention(
    short: None, row: Endpoint, days: float, kept: bool, way: str
):
    assert WAYS[way](dead(row, days)) == int(kept)


@pytest.mark.once
@pytest.mark.parametrize(("days", "kept"), AGES)
def test_pending_delivery_is_sent_or_expired_consistently_with_pruning(
    short: None, row: Endpoint, receiver: Receiver, days: float, kept: bool
):
    """A pending delivery was held past its retention period, and pruning has not run since."""
    delivery = make_delivery(row, make_event(tenant_id="short", age=days * DAY))
    inline.deliver([row.pk])
    delivery.refresh_from_db()
    assert len(receiver.requests) == int(kept)
    end = ("delivered", "") if kept else ("expired", "event_unavailable")
    assert (delivery.state, delivery.last_error) == end


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(("days", "kept"), AGES)
def test_pruning_uses_the_same_period(short: None, row: Endpoint, days: float, kept: bool):
    delivery = make_delivery(row, make_event(tenant_id="short", age=days * DAY))
    prune()
    delivery.refresh_from_db()
    assert delivery.state == ("pending" if kept else "expired")


def test_no_retry_is_scheduled_past_retention(short: None, row: Endpoint, receiver: Receiver):
    """As with `expires_at`, the delivery finishes at the failure instead of when the retry would be due."""
    receiver.status = 500
    minutes = timedelta(minutes=1)
    soon, later = (make_event(tenant_id="short", age=5 * DAY - gap) for gap in (minutes / 4, 60 * minutes))
    for event in (soon, later):
        make_delivery(row, event)
    inline.deliver([row.pk])
    found = dict(Delivery.objects.values_list("event_id", "state"))
    assert found == {soon.pk: "expired", later.pk: "pending"}
    assert list(Attempt.objects.values_list("error", flat=True)) == ["status_5xx"] * 2


@pytest.mark.once
def test_event_is_readable_until_pruned(short: None, row: Endpoint):
    event = make_event(tenant_id="short", age=6 * DAY)
    assert get_event(OPERATOR, event.public_id) == event
    assert read_payloads("default", [event.pk])[event.pk].body == b"{}"
    prune()
    assert not Event.objects.exists()


def test_raising_retention_restores_unpruned_events(network: Any, row: Endpoint):
    tenant = Tenant.objects.create(id="short", retention_days=5)
    dead(row, 6)
    assert list_missed_events(OPERATOR, row).rows == []
    tenant.retention_days = 9
    tenant.save()
    assert len(list_missed_events(OPERATOR, row).rows) == 1


def test_tenancy_class_is_called_once_per_tenant(network: Any, monkeypatch: Any):
    """The class is called in the shared worker loop, so its cost delays every delivery."""
    network(TENANCY="tests.actions.test_retention.Host")
    events = [make_event(tenant_id=name) for name in ("short", "other") for _ in range(5)]
    calls: list[str] = []
    monkeypatch.setattr(Host, "retention_days", lambda self, tenant_id: calls.append(tenant_id))
    assert len(read_payloads("default", [event.pk for event in events])) == 10
    assert sorted(calls) == ["other", "short"]
