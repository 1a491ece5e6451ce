"""A URL change makes scheduled retries due, using a background job for a large backlog."""

import threading
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, URL, leased, make_delivery, make_endpoint, tenant
from tests.support.actions.jobs import counts, finished, one_batch
from tests.support.net.receiver import Receiver
from tests.support.pipeline.driving import in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.deliveries import attempt as sending
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs import retry_now
from webhooks_app.models import AuditEntry, Delivery, Endpoint, Job

pytestmark = pytest.mark.django_db

LATER = timezone.now() + timedelta(hours=8)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the inline limit and the batch size to two."""
    monkeypatch.setattr(retry_now, "MAX_INLINE_DELIVERIES", 2)
    monkeypatch.setattr(retry_now, "BATCH_SIZE", 2)


def create_retries(endpoint: Endpoint, count: int) -> list[Delivery]:
    return [make_delivery(endpoint, due_at=LATER, attempts=7, step=7) for _ in range(count)]


def move(endpoint: Endpoint, **changes: Any) -> Endpoint:
    url = endpoint.url.replace("//hooks", "//new")
    return update_endpoint(tenant(), endpoint, {"url": url, "retarget_pending": True, **changes}).endpoint


def later() -> list[int]:
    """Return the keys of the deliveries that are due later."""
    return list(
        Delivery.objects.filter(due_at__gt=timezone.now()).order_by("pk").values_list("pk", flat=True)
    )


def test_small_backlog_becomes_due_immediately() -> None:
    row = make_endpoint()
    create_retries(row, 2)
    move(row)
    assert later() == []
    assert not Job.objects.exists()


def test_large_backlog_becomes_due_in_batches() -> None:
    row = make_endpoint()
    created = create_retries(row, 5)
    other = create_retries(make_endpoint(), 1)
    with CaptureQueriesContext(connection) as queries:
        move(row)
    assert not [query for query in queries if query["sql"].startswith('UPDATE "webhooks_app_delivery"')]
    assert len(later()) == 6
    job = Job.objects.get()
    assert (job.kind, job.endpoint_id, counts(job)) == ("hasten", row.pk, ("queued", None, 0, 0))
    assert counts(one_batch(job)) == ("running", None, 2, 0)
    assert later() == [each.pk for each in (*created[2:], *other)]
    assert counts(finished(job)) == ("succeeded", 5, 5, 0)
    assert later() == [other[0].pk]
    assert set(Delivery.objects.values_list("attempts", "step", "state")) == {(7, 7, "pending")}
    started = AuditEntry.objects.get(action="webhook.hastening_begun")
    assert (started.target_id, started.details) == (row.public_id, {"job": job.public_id, "total": None})


def test_one_job_is_enough_however_often_the_url_changes() -> None:
    row = make_endpoint()
    created = create_retries(row, 5)
    move(row)
    job = Job.objects.get()
    one_batch(job)
    Delivery.objects.filter(pk=created[0].pk).update(due_at=LATER)
    Job.objects.update(claimed_until=LATER)  # a worker is in the middle of a batch
    for host in ("second", "third"):
        update_endpoint(tenant(), row, {"url": f"https://{host}.customer.com/", "retarget_pending": True})
    assert Job.objects.get().pk == job.pk
    finished(job)
    assert later() == []


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_url_change_does_not_deadlock_with_a_running_batch() -> None:
    row = make_endpoint()
    create_retries(row, 5)
    move(row)
    job = one_batch(Job.objects.get())
    written, locked = threading.Event(), threading.Event()

    def batch() -> None:
        with transaction.atomic():
            Job.objects.select_for_update().get(pk=job.pk)
            locked.set()
            assert written.wait(TIMEOUT_SECONDS)

    def change() -> None:
        assert locked.wait(TIMEOUT_SECONDS)
        url = "https://second.customer.com/"
        update_endpoint(tenant(), row, {"url": url, "retarget_pending": True})
        written.set()

    in_threads(batch, change)
    for each in Job.objects.all():
        finished(each)
    assert later() == []


def test_failure_at_the_new_url_keeps_its_backoff() -> None:
    row = make_endpoint()
    created = create_retries(row, 5)
    move(row)
    job = one_batch(Job.objects.get())
    Delivery.objects.filter(pk=created[0].pk).update(due_at=LATER, attempts=8)
    assert counts(finished(job)) == ("succeeded", 5, 5, 0)
    assert later() == [created[0].pk]


def test_in_flight_and_finished_deliveries_are_unchanged() -> None:
    row = make_endpoint()
    created = create_retries(row, 4)
    move(row)
    Delivery.objects.filter(pk=created[0].pk).update(**leased())
    Delivery.objects.filter(pk=created[1].pk).update(state="delivered", due_at=None)
    assert counts(finished(Job.objects.get())) == ("succeeded", 3, 2, 1)
    assert later() == [created[0].pk]


@pytest.mark.parametrize("count", [1, 2])
def test_only_the_first_delivery_of_each_ordering_group_becomes_due(count: int) -> None:
    row = make_endpoint(ordering="subject")
    for n in range(2 * count):
        head = {"lane": f"o{n}", "priority": Delivery.Priority.ORDERED, "position": 2 * n}
        make_delivery(row, due_at=LATER, **head)
        make_delivery(row, **{**head, "due_at": None, "position": 2 * n + 1})
    move(row)
    assert Job.objects.count() == count - 1
    for job in Job.objects.all():
        finished(job)
    due = Delivery.objects.filter(due_at__lte=timezone.now()).values_list("position", flat=True)
    assert sorted(due) == [2 * n for n in range(2 * count)]
    assert Delivery.objects.filter(due_at=None).count() == 2 * count


@pytest.mark.parametrize("number", [2, 3])
def test_disabled_endpoint_keeps_its_schedule(number: int) -> None:
    row = make_endpoint()
    created = create_retries(row, number)
    disable(OPERATOR, row)
    moved = move(row)
    assert later() == [each.pk for each in created]
    assert not Job.objects.exists()
    enable(OPERATOR, moved)
    assert later() == [each.pk for each in created]


def test_retries_become_due_when_enabling_but_not_when_disabling() -> None:
    row = make_endpoint()
    created = create_retries(row, 1)
    moved = move(row, enabled=False)
    assert later() == [created[0].pk]
    update_endpoint(tenant(), moved, {"url": URL, "enabled": True, "retarget_pending": True})
    assert later() == []


def test_disabling_the_endpoint_fails_the_job() -> None:
    row = make_endpoint()
    create_retries(row, 3)
    disable(OPERATOR, move(row))
    job = finished(Job.objects.get())
    assert (job.state, job.error, len(later())) == ("failed", "webhook_disabled", 3)


def test_deleted_endpoint_is_skipped() -> None:
    row = make_endpoint()
    created = create_retries(row, 3)
    move(row)
    Delivery.objects.filter(pk=created[0].pk).update(**leased())
    delete_endpoint(OPERATOR, row)
    assert counts(finished(Job.objects.get())) == ("succeeded", 1, 0, 1)
    Endpoint.objects.filter(pk=row.pk).delete()
    assert Delivery.objects.get(pk=created[0].pk).due_at == LATER


def test_verifying_a_url_starts_a_job_for_a_large_backlog(
    endpoint: Endpoint, receiver: Receiver, network: Any
) -> None:
    network(URL_CHANGE="disable")
    create_retries(endpoint, 3)
    moved = move(endpoint)
    assert not Job.objects.exists()
    sending.send_test(tenant(), moved)
    assert counts(finished(Job.objects.get())) == ("succeeded", 3, 3, 0)
    assert later() == []


def test_url_change_without_a_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    row = make_endpoint()
    created = make_delivery(row, due_at=timezone.now() - timedelta(hours=1))
    before: datetime | None = created.due_at
    move(row)
    assert (Delivery.objects.get().due_at, Job.objects.count()) == (before, 0)
