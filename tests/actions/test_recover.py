"""Recovery queues exactly the events that an endpoint missed."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    leased,
    make_delivery,
    make_endpoint,
    make_event,
    partner,
    tenant,
)
from tests.support.actions.jobs import counts, finished
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable, pause
from webhooks_app.actions.jobs import job as jobs
from webhooks_app.actions.jobs.recover import recover, replay_from_earliest
from webhooks_app.core.states import (
    CANCELLED,
    DEAD_LETTERED,
    DELIVERED,
    EXHAUSTED,
    EXPIRED,
    FAILED_PERMANENT,
    PENDING,
    WINDOW_EXCEEDED,
)
from webhooks_app.exceptions import Conflict, InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Endpoint, Event, OutboxEntry, Tenant
from webhooks_app.pipeline.publisher import FAN_OUT

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def old_endpoint(**values) -> Endpoint:
    """An endpoint that was there before the events of these tests."""
    row = make_endpoint(**values)
    Endpoint.objects.filter(pk=row.pk).update(created_at=timezone.now() - 20 * DAY)
    return row


def recover_recent(endpoint: Endpoint, actor=OPERATOR, **values):
    return recover(actor, endpoint, **{"since": timezone.now() - 2 * DAY, **values})


@pytest.mark.once
@pytest.mark.parametrize("state", [EXHAUSTED, FAILED_PERMANENT, DEAD_LETTERED, WINDOW_EXCEEDED, EXPIRED])
def test_dead_delivery_is_restarted(state):
    row = old_endpoint()
    old = make_delivery(row, state=state, attempts=13, step=12, deferrals=2, last_error="timeout")
    job = finished(recover_recent(row, tenant()))
    assert counts(job) == ("succeeded", 1, 1, 0)
    old.refresh_from_db()
    assert (old.state, old.step, old.deferrals, old.attempts) == (PENDING, 0, 0, 13)
    assert old.priority == Delivery.Priority.BULK
    assert old.started_at == old.due_at <= timezone.now()


def test_delivered_cancelled_and_pending_deliveries_are_unchanged():
    row = old_endpoint()
    make_delivery(row, state=DELIVERED)
    make_delivery(row, state=CANCELLED)
    make_delivery(row, state=EXHAUSTED, first_delivered_at=timezone.now())
    make_delivery(row, attempts=3, last_error="timeout", due_at=timezone.now() + timedelta(seconds=40))
    make_delivery(row, due_at=timezone.now() + DAY)
    make_delivery(make_endpoint(tenant_id="other"), state=EXHAUSTED)
    before = list(Delivery.objects.order_by("pk").values())
    assert counts(finished(recover_recent(row))) == ("succeeded", 0, 0, 0)
    assert list(Delivery.objects.order_by("pk").values()) == before


def test_distant_retry_becomes_due():
    """After fixing a receiver, its owner should not have to wait for the next scheduled retry."""
    row = old_endpoint()
    waits = make_delivery(row, attempts=9, step=8, last_error="timeout", due_at=timezone.now() + DAY)
    assert counts(finished(recover_recent(row))) == ("succeeded", 1, 1, 0)
    waits.refresh_from_db()
    assert (waits.state, waits.step, waits.priority) == (PENDING, 0, Delivery.Priority.BULK)
    assert waits.due_at <= timezone.now()


def test_a_delivery_that_is_being_resent_is_skipped():
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED, **leased())
    make_delivery(row, state=EXHAUSTED)
    assert counts(finished(recover_recent(row))) == ("succeeded", 2, 1, 1)


def test_events_from_while_it_was_disabled_get_their_first_delivery():
    row = old_endpoint()
    missed = make_event(expires_at=timezone.now() + DAY)
    make_event(fanned_out_at=None)
    job = finished(recover_recent(row))
    assert counts(job) == ("succeeded", 1, 1, 0)
    created = Delivery.objects.get()
    assert (created.event_id, created.state, created.priority) == (missed.pk, PENDING, Delivery.Priority.BULK)
    assert (created.occurred_at, created.expires_at) == (missed.occurred_at, missed.expires_at)


def test_deliveries_are_queued_in_event_order():
    row = old_endpoint()
    Endpoint.objects.filter(pk=row.pk).update(ordering="fifo")
    events = [make_event() for _ in range(4)]
    for event in (events[2], events[0]):
        make_delivery(row, event, state=EXHAUSTED)
    finished(recover_recent(row))
    assert list(Delivery.objects.order_by("position", "pk").values_list("event_id", flat=True)) == [
        event.pk for event in events
    ]
    assert set(Delivery.objects.values_list("lane", "priority")) == {("", Delivery.Priority.ORDERED)}


def test_since_also_selects_events_from_before_endpoint_creation():
    make_event(), make_event(age=29 * DAY)
    row, other = make_endpoint(), make_endpoint()
    assert counts(finished(recover_recent(row))) == ("succeeded", 1, 1, 0)
    assert counts(finished(recover_recent(row, since=timezone.now() - 30 * DAY))) == ("succeeded", 1, 1, 0)
    assert counts(finished(replay_from_earliest(OPERATOR, other))) == ("succeeded", 2, 2, 0)


def test_time_range_uses_occurred_at():
    row = old_endpoint()
    old, inside, end = (make_event(age=hours * timedelta(hours=1)) for hours in (30, 20, 10))
    make_delivery(row, old, state=EXHAUSTED)
    job = recover(OPERATOR, row, since=inside.occurred_at, until=end.occurred_at)
    assert counts(finished(job)) == ("succeeded", 1, 1, 0)
    assert Delivery.objects.get(state=PENDING).event_id == inside.pk


@pytest.mark.parametrize("values", [{"age": 30.1 * DAY}, {"expires_at": timezone.now() - DAY}])
def test_events_that_are_too_old_are_not_sent(values):
    row = old_endpoint()
    Endpoint.objects.update(created_at=timezone.now() - 90 * DAY)
    make_delivery(row, make_event(**values), state=EXHAUSTED)
    make_event(**values)
    assert counts(finished(recover_recent(row, since=timezone.now() - 90 * DAY))) == ("succeeded", 0, 0, 0)
    assert not Delivery.objects.filter(state=PENDING).exists()


def test_a_tenants_shorter_retention_counts_for_the_platform_too():
    Tenant.objects.create(id="short", retention_days=1)
    row = old_endpoint(tenant_id=None)
    make_event(tenant_id="short", age=1.5 * DAY)
    make_event(tenant_id="long", age=1.5 * DAY)
    assert counts(finished(recover_recent(row))) == ("succeeded", 2, 1, 1)


def test_scope_and_filters_apply():
    make_event(tenant_id="other")
    make_event(type="invoice.paid")
    make_event(environment="test")
    make_event(type="webhook.test")
    wanted = make_event(identity_id="a")
    row = old_endpoint(events=["order.*"], identity_ids=["a"])
    make_delivery(row, make_event(type="invoice.paid", identity_id="a"), state=EXHAUSTED)
    assert counts(finished(recover_recent(row))) == ("succeeded", 1, 1, 0)
    assert Delivery.objects.get(state=PENDING).event_id == wanted.pk


def test_copies_are_recovered_only_at_their_own_endpoint():
    row, other = old_endpoint(), old_endpoint()
    original = make_event()
    for each in (row, other):
        make_delivery(each, original, state=DELIVERED)
    copy = make_event(replay_of=original.pk)
    make_delivery(row, copy, state=EXHAUSTED)
    assert counts(finished(recover_recent(other))) == ("succeeded", 0, 0, 0)
    assert counts(finished(recover_recent(row))) == ("succeeded", 1, 1, 0)


def test_erased_events_are_skipped():
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED)
    OutboxEntry.objects.all().delete()
    Event.objects.update(outbox_id=None, outbox_alias=None)
    assert counts(finished(recover_recent(row))) == ("succeeded", 0, 0, 0)


def test_disabled_endpoint_is_rejected_and_paused_endpoint_holds_deliveries():
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED)
    pause(OPERATOR, row)
    assert counts(finished(recover_recent(row))) == ("succeeded", 1, 1, 0)
    disable(OPERATOR, row)
    with pytest.raises(Conflict) as caught:
        recover_recent(row)
    assert caught.value.code == "webhook_disabled"


def test_an_endpoint_that_is_disabled_meanwhile_fails_the_job():
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED)
    job = recover_recent(row)
    disable(OPERATOR, row)
    assert counts(finished(job)) == ("failed", 1, 0, 0)
    assert job.error == "webhook_disabled"
    enable(OPERATOR, row)
    assert counts(finished(recover_recent(row))) == ("succeeded", 1, 1, 0)


def test_an_endpoint_that_is_deleted_meanwhile_is_skipped():
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED)
    job, another = recover_recent(row), recover_recent(row)
    delete_endpoint(OPERATOR, row)
    assert counts(finished(job)) == ("succeeded", 1, 0, 1)
    Endpoint.objects.filter(pk=row.pk).delete()
    another.refresh_from_db()
    assert counts(finished(another)) == ("succeeded", 1, 0, 1)


def test_repeating_a_recovery_creates_no_duplicates():
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED)
    make_event()
    one, two = recover_recent(row), recover_recent(row)
    assert counts(finished(one)) == ("succeeded", 2, 2, 0)
    assert counts(finished(two)) == ("succeeded", 2, 0, 2)
    assert Delivery.objects.count() == 2


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({"since": None}, "since"),
        ({"since": "yesterday"}, "since"),
        ({"since": timezone.now().replace(tzinfo=None)}, "since"),
        ({"since": timezone.now(), "until": timezone.now() - DAY}, "until"),
    ],
)
def test_invalid_requests_are_rejected(values, path):
    with pytest.raises(InvalidRequest) as caught:
        recover(OPERATOR, make_endpoint(), **values)
    assert [each for each, _ in caught.value.errors] == [path]


def test_selection_over_the_job_limit_is_rejected(monkeypatch):
    monkeypatch.setattr(jobs, "MAX_TOTAL", 2)
    row = old_endpoint()
    for _ in range(3):
        make_event()
    with pytest.raises(InvalidRequest, match="narrow the selection"):
        recover_recent(row)
    with pytest.raises(InvalidRequest) as caught:
        replay_from_earliest(OPERATOR, row)
    assert [path for path, _ in caught.value.errors] == ["from"]


def test_permissions():
    row = make_endpoint()
    with pytest.raises(NotFound):
        recover_recent(row, tenant("other"))
    with pytest.raises(NotFound):
        recover_recent(row, partner())
    with pytest.raises(PermissionDenied):
        recover_recent(row, tenant(permissions=frozenset({"webhooks:read"})))


def test_job_is_audited_and_has_an_owner():
    row = old_endpoint()
    make_event()
    job = recover_recent(row, tenant(request_id="req_1"))
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.target_id) == ("webhook.recovery_begun", row.public_id)
    assert entry.details == {"job": job.public_id, "total": 1}
    assert (job.tenant_id, job.partner_id, job.environment) == ("acme", None, "live")
    assert (job.actor_id, job.request_id) == ("key_1", "req_1")


def test_workers_are_woken(wakes):
    row = old_endpoint()
    make_delivery(row, state=EXHAUSTED)
    finished(recover_recent(row))
    assert (set(wakes), due_endpoint_ids()) == ({FAN_OUT}, [row.pk])
