"""A grid runs each kind of job to its end, cancels it, and kills its worker.

The admin, the portal, the API and the commands must agree with the database and the receiver's log.
"""

import json
import re
from collections import Counter

import pytest
from django.db import transaction
from django.urls import reverse
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.jobs import one_batch
from tests.support.pages.portal import text_of
from tests.support.pages.portal_fixtures import _resolver, _worker, visitor
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.pipeline.pulling import make_api
from tests.support.pipeline.receiver import OK, TIMEOUT, reply
from webhooks_app import broadcast, emit, endpoints
from webhooks_app.actions.jobs import broadcast as broadcasts
from webhooks_app.actions.jobs import (
    bulk_retry,
    recover,
    recover_all,
    retry_now,
    runner,
    unsubscribe,
    withdraw,
)
from webhooks_app.actions.jobs.job import CLAIM_SECONDS, cancel_job
from webhooks_app.actions.retention import erase, erase_outbox, erase_steps
from webhooks_app.management.base import CommandError, run_job
from webhooks_app.models import Delivery, Job, OutboxEntry
from webhooks_app.tenants import remove_tenant

__all__ = ["_resolver", "_worker", "clock", "receiver", "visitor", "wait", "wakes"]

pytestmark = pytest.mark.django_db

COUNT = 5
BATCH_SIZE = 2
NO_RETRIES = {"waits": [], "breaker": False}


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch, configure, receiver, wait):
    configure(STATIC_HOSTS={"hooks.customer.com": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])
    for module in (bulk_retry, erase_outbox, recover, retry_now, unsubscribe, withdraw):
        monkeypatch.setattr(module, "BATCH_SIZE", BATCH_SIZE)
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", BATCH_SIZE)
    monkeypatch.setattr(retry_now, "MAX_INLINE_DELIVERIES", 0)
    monkeypatch.setattr(broadcasts, "_wait_for_room", lambda *_: (BATCH_SIZE, []))


class Shop:
    """Starts a job of each kind for COUNT items. Each method returns a count of the changed rows."""

    def __init__(self, receiver, wait):
        self.receiver = receiver
        self.wait = wait
        self.since = timezone.now()

    def send(self, response=OK, *, is_paused=False, count=COUNT, **overrides):
        self.endpoint = make_endpoint(policy_overrides={**NO_RETRIES, **overrides})
        if is_paused:
            endpoints.pause(self.endpoint)
        self.receiver.always(self.endpoint, response)
        with transaction.atomic():
            for _ in range(count):
                emit("order.paid", {}, tenant="acme")
        self.wait(seconds=1)
        self.receiver.always(self.endpoint, OK)
        self.receiver.requests.clear()

    def count_due(self):
        return Delivery.objects.filter(state="pending", due_at__lte=timezone.now()).count()

    def count_erased(self):
        return COUNT - OutboxEntry.objects.count()

    def recover(self):
        self.send(reply(500))
        recover.recover(OPERATOR, self.endpoint, since=self.since)
        return self.count_due

    def bulk_retry(self):
        self.send(reply(500))
        bulk_retry.bulk_retry(OPERATOR, endpoint=self.endpoint)
        return self.count_due

    def recover_all(self):
        self.send(reply(500))
        recover_all.start_recovery(OPERATOR, since=self.since, enable=False, total=COUNT)
        return self.count_due

    def hasten(self):
        self.send(reply(500), waits=[3600])
        retry_now.make_retries_due(OPERATOR, self.endpoint)
        return self.count_due

    def broadcast(self):
        for number in range(COUNT):
            make_endpoint(tenant_id=f"tenant-{number}")
        with transaction.atomic():
            broadcast("terms.updated", {})
        return OutboxEntry.objects.count

    def withdraw(self):
        self.send(is_paused=True)
        withdraw.start_withdrawal(OPERATOR, withdraw.Selection(["order.paid"], self.since))
        endpoints.resume(self.endpoint)
        return OutboxEntry.objects.exclude(cancelled_at=None).count

    def unsubscribe(self):
        self.send(is_paused=True, count=BATCH_SIZE + COUNT)  # The update itself cancels one batch.
        endpoints.update(self.endpoint, event_types=["order.sent"])
        endpoints.resume(self.endpoint)
        return lambda: Delivery.objects.filter(state="cancelled").count() - BATCH_SIZE

    def erase(self):
        self.send(is_paused=True)
        erase.erase(OPERATOR, tenant_id="acme")
        endpoints.resume(self.endpoint)
        return self.count_erased

    def removal(self):
        self.send()
        remove_tenant("acme", actor=OPERATOR)
        return self.count_erased


# The words after a job's counts, and the number of events that arrive after it has done that many items.
KINDS = {
    "recover": ("queued", lambda done: done),
    "bulk_retry": ("queued", lambda done: done),
    "recover_all": ("queued", lambda done: done),
    "hasten": ("retries made due", lambda done: done),
    "broadcast": ("tenants got an event", lambda done: done),
    "withdraw": ("withdrawn", lambda done: COUNT - done),
    "unsubscribe": ("canceled", lambda done: 0),
    "erase": ("erased", lambda done: 0 if done else COUNT),
    "removal": ("erased", lambda done: 0),
}


class Killed(BaseException):
    """The worker's process ends before it commits."""


def kill(*args, **kwargs):
    raise Killed


@pytest.fixture
def shop(receiver, wait):
    return Shop(receiver, wait)


@pytest.fixture
def read(admin_client, visitor):
    """Return a function that reads a job from the API, and its pages."""
    api = make_api()
    customer = visitor("jo@acme")

    def read(job):
        pages = [admin_client.get(reverse("admin:webhooks_app_job_change", args=[job.pk]))]
        if job.kind in (Job.Kind.RECOVER, Job.Kind.BULK_RETRY):
            pages.append(customer.get(reverse("webhooks_portal:recovery", args=[job.public_id])))
        assert {page.status_code for page in pages} == {200}
        return api.get(f"/jobs/{job.public_id}").json(), pages

    return read


def has_full_bar(page):
    bar = re.search(r'<progress\s+value="(\d+)"\s+max="(\d+)"', page.text)
    return bar is not None and bar[1] == bar[2]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["finished", "canceled early", "canceled", "killed"])
@pytest.mark.parametrize("kind", KINDS)
def test_every_interface_reports_what_happened(shop, read, clock, monkeypatch, kind, ending):
    words, count_arrivals = KINDS[kind]
    count_changed = getattr(shop, kind)()
    job = Job.objects.get()

    def check(state, wait_reason=None):
        job.refresh_from_db()
        done = count_changed()
        response, pages = read(job)
        is_counted = response["total"] is not None
        assert is_counted or kind in ("hasten", "unsubscribe") or (kind == "broadcast" and not done)
        assert (response["state"], response["wait_reason"]) == (state, wait_reason)
        assert (response["done"], response["skipped"]) == (done, 0)
        assert response["remaining"] == (COUNT - done if is_counted else None)
        assert response["tenant_id"] == (None if kind in ("recover_all", "broadcast", "withdraw") else "acme")
        assert ("Erase all payloads of tenant acme" in text_of(pages[0])) == (kind == "erase")
        assert ("Remove tenant acme" in text_of(pages[0])) == (kind == "removal")
        for page in pages:
            text = text_of(page)
            if kind == "recover" and job.finished_at and done:
                assert f"0 of {done} delivered" in text
            else:
                assert (f"{done} of {COUNT} {words}" if is_counted else f"{done} {words}") in text
                assert has_full_bar(page) == (state == "succeeded")
            assert (f"Remaining: {COUNT - done}." in text) == (state == "cancelled" and is_counted)
            assert ("Waiting to start" in text) == (wait_reason == "queued")
            assert ("was interrupted" in text) == (wait_reason == "interrupted")
        return done

    check("queued", "queued")
    if ending != "canceled early":
        while not count_changed():
            one_batch(job)
        assert 0 < check("running") < COUNT
    if ending == "killed":
        with monkeypatch.context() as patch:
            patch.setattr(runner, "save_progress", kill)
            with pytest.raises(Killed):
                one_batch(job)
        clock.advance(seconds=CLAIM_SECONDS + 1)
        check("running", "interrupted")
    if ending.startswith("canceled"):
        job = cancel_job(OPERATOR, job)
        done = check("cancelled")
        with pytest.raises(CommandError, match=f"cancelled: {done} (of {COUNT} )?{words}"):
            run_job(job)
    else:
        run_job(job)
        done = check("succeeded")
        assert done == COUNT

    shop.wait(seconds=1)
    arrivals = Counter(json.loads(request.body)["id"] for request in shop.receiver.requests)
    assert list(arrivals.values()) == [1] * count_arrivals(done)
    if kind == "recover" and done:
        for page in read(job)[1]:
            assert f"{done} of {done} delivered" in text_of(page)
            assert has_full_bar(page) == (done == COUNT)


@pytest.mark.parametrize("kind", ["recover", "bulk_retry"])
def test_the_deliveries_of_a_paused_endpoint_wait_until_it_is_resumed(shop, read, kind):
    getattr(shop, kind)()
    endpoints.pause(shop.endpoint)
    job = run_job(Job.objects.get())
    shop.wait(seconds=1)

    response, pages = read(job)
    assert (response["wait_reason"], shop.receiver.requests) == ("paused", [])
    for page in pages:
        assert "held until it is resumed" in text_of(page)
        assert "continues in the background" not in text_of(page)

    endpoints.resume(shop.endpoint)
    shop.wait(seconds=1)
    endpoints.pause(shop.endpoint)
    assert (read(job)[0]["wait_reason"], len(shop.receiver.requests)) == (None, COUNT)


def test_concurrent_recoveries_count_each_delivery_once(shop, monkeypatch):
    shop.recover()
    first = Job.objects.get()
    second = recover.recover(OPERATOR, shop.endpoint, since=shop.since)
    process_batch = runner._process_batch

    def let_the_first_overtake(tx, steps, job, batch):
        if job == second and first.finished_at is None:
            one_batch(first)
        process_batch(tx, steps, job, batch)

    monkeypatch.setattr(runner, "_process_batch", let_the_first_overtake)
    assert run_job(second).done + run_job(first).done == shop.count_due() == COUNT


@pytest.mark.parametrize(("response", "unconfirmed"), [(TIMEOUT, {"acme": COUNT}), (reply(500), {})])
def test_a_withdrawal_reports_the_events_that_may_have_arrived(shop, read, response, unconfirmed):
    shop.send(response)
    selection = withdraw.Selection(["order.paid"], shop.since)
    assert withdraw.preview_withdrawal(OPERATOR, selection).unconfirmed_by_tenant == unconfirmed

    job = run_job(withdraw.start_withdrawal(OPERATOR, selection))

    assert withdraw.read_withdrawal(job).unconfirmed_by_tenant == unconfirmed
    assert (f"Possibly received acme 0 {COUNT}" in text_of(read(job)[1][0])) == bool(unconfirmed)


def test_a_bulk_retry_does_not_offer_withdrawn_events(shop):
    shop.withdraw()
    run_job(Job.objects.get())
    assert Delivery.objects.filter(state="cancelled").count() == COUNT
    assert bulk_retry.count_retryable(OPERATOR, status="cancelled") == 0


def test_a_canceled_recovery_with_a_lower_bound_does_not_claim_to_know_the_rest(shop, read):
    shop.recover()
    job = Job.objects.get()
    Job.objects.update(total=1, params={**job.params, "uncounted": ["platform", None]})
    response, pages = read(cancel_job(OPERATOR, one_batch(job)))
    assert (response["done"], response["remaining"]) == (BATCH_SIZE, None)
    assert not any("<progress" in page.text for page in pages)
