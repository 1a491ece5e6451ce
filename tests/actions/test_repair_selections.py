"""A repair selects what a person means, and leaves alone what a person has decided."""

from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.actions.jobs import finished
from tests.support.commands import run
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from webhooks_app import emit, endpoints, recover_all, withdraw_events
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.actions.jobs import runner
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import count_catch_up, recover
from webhooks_app.models import Delivery, Event, Job
from webhooks_app.ops.undelivered.account import load_account
from webhooks_app.pages.recovery import build_recovery_offer

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def _network(configure, receiver, wait):
    configure(STATIC_HOSTS={"hooks.customer.com": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])


def list_deliveries(state):
    return set(Delivery.objects.filter(state=state).values_list("event__public_id", flat=True))


def add_failures(endpoint):
    """Add a failed delivery for each pair of times, in hours ago. An event's ID has both."""
    for emitted, occurred in [(9, 9), (5, 48), (5, 5), (1, 5), (1, 1)]:
        occurred_at = timezone.now() - occurred * HOUR
        event = make_event(public_id=f"at_{emitted}_{occurred}", age=emitted * HOUR, occurred_at=occurred_at)
        make_delivery(endpoint, event, state="exhausted")
    return {"since": timezone.now() - 6 * HOUR, "until": timezone.now() - 4 * HOUR}


START = {
    "recover": lambda endpoint, period: recover(OPERATOR, endpoint, **period),
    "bulk_retry": lambda endpoint, period: bulk_retry(OPERATOR, **period),
}


@pytest.mark.parametrize("tenant_id", ["acme", None])
@pytest.mark.parametrize("kind", START)
def test_recoveries_go_by_the_time_of_emission(kind, tenant_id):
    endpoint = make_endpoint(tenant_id=tenant_id)
    job = START[kind](endpoint, add_failures(endpoint))
    assert job.total == finished(job).done == 2
    assert list_deliveries("pending") == {"at_5_48", "at_5_5"}


def test_withdrawals_go_by_the_time_of_emission():
    withdraw_events("order.paid", **add_failures(make_endpoint()))
    assert list_deliveries("cancelled") == {"at_5_48", "at_5_5"}


def test_replays_go_by_the_time_of_occurrence():
    endpoint = make_endpoint()
    replay(OPERATOR, endpoint, **add_failures(endpoint))
    assert list_deliveries("pending") == {"at_5_5", "at_1_5"}


@pytest.mark.parametrize("kind", START)
def test_a_stored_job_still_goes_by_the_time_of_occurrence(kind):
    endpoint = make_endpoint()
    job = START[kind](endpoint, add_failures(endpoint))
    del job.params["by_emission"]
    job.save()
    finished(job)
    assert list_deliveries("pending") == {"at_5_5", "at_1_5"}


@pytest.mark.parametrize("offset", [-48 * HOUR, timedelta(seconds=1), HOUR / 2])
def test_the_recover_button_finds_an_event_with_any_date(wait, offset):
    endpoint = disable(OPERATOR, make_endpoint())
    wait(seconds=1)
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme", occurred_at=timezone.now() + offset)
    wait(seconds=0)
    endpoint = endpoints.update(endpoint, enabled=True)
    make_delivery(endpoint, Event.objects.get(), state="exhausted")

    offer = build_recovery_offer(load_account(endpoint, timezone.now()))

    assert offer.total == finished(recover(OPERATOR, endpoint, since=offer.since)).done == 1


@pytest.mark.parametrize("repair", ["replay", "bulk_retry", "stored bulk_retry"])
def test_dead_does_not_include_canceled_deliveries(repair):
    endpoint = make_endpoint()
    failed = make_delivery(endpoint, state="exhausted").event.public_id
    canceled = cancel(OPERATOR, make_delivery(endpoint)).event.public_id
    if repair == "replay":
        run("webhooks_replay", endpoint.public_id, "--since=2h", "--status=dead")
    else:
        job = bulk_retry(OPERATOR, status="dead")
        if repair == "stored bulk_retry":
            Job.objects.update(params={**job.params, "status": "dead"})
        finished(job)
    assert list_deliveries("pending") == ({failed, canceled} if repair == "stored bulk_retry" else {failed})


def test_a_delivery_that_is_canceled_during_a_batch_stays_canceled(clock, monkeypatch):
    endpoint = make_endpoint()
    retry = make_delivery(endpoint, due_at=timezone.now() + HOUR, attempts=1, step=1, last_error="timeout")
    job = recover(OPERATOR, endpoint, since=timezone.now() - 2 * HOUR)
    process_batch = runner._process_batch

    def cancel_first(*arguments):
        clock.advance(seconds=1)
        cancel(OPERATOR, retry)
        process_batch(*arguments)

    monkeypatch.setattr(runner, "_process_batch", cancel_first)
    assert (finished(job).done, job.skipped, Delivery.objects.get().state) == (0, 1, "cancelled")


def test_a_person_can_disable_an_endpoint_that_is_disabled_as_failing(wait, configure):
    configure(AUDIT_DAYS=30, RETENTION_DAYS=90)

    def send():
        wait(minutes=5)
        with transaction.atomic():
            event_id = emit("order.paid", {}, tenant="acme").id
        wait(seconds=0)
        wait(minutes=5)
        return event_id

    since = timezone.now()
    endpoint = disable(OPERATOR, make_endpoint(), reason="failing")
    owed = send()
    endpoint = endpoints.update(endpoint, enabled=False)
    send()

    assert endpoint.state.disabled_reason == "manual"
    assert recover_all(since=since, enable=True).enabled == 0
    assert count_catch_up(OPERATOR, endpoint, since=None) == (2, False)

    wait(days=31)
    run("webhooks_prune")
    endpoints.update(endpoint, enabled=True)
    run("webhooks_prune")
    recover_all(since=since)
    assert list_deliveries("pending") == {owed}


def test_a_replay_says_that_an_event_was_withdrawn():
    endpoint = make_endpoint()
    event_id = make_delivery(endpoint).event.public_id
    withdraw_events("order.paid", since=timezone.now() - 2 * HOUR)
    [skipped] = replay(OPERATOR, endpoint, event_ids=[event_id]).skipped
    assert skipped.reason == "event_cancelled"


def test_mcp_message_ids_follow_the_event_and_the_endpoint(receiver, wait):
    first, second = (make_endpoint(format="mcp", url=f"https://hooks.customer.com/{name}") for name in "ab")
    with transaction.atomic():
        event_id = emit("order.paid", {}, tenant="acme").id
    wait(seconds=0)
    for mode in ("same", "new", "new"):
        replay(OPERATOR, first, event_ids=[event_id], webhook_id=mode)
        wait(seconds=1)

    original, same, *copies = receiver.ids(first)
    assert original == same
    assert len({event_id, original, *copies, *receiver.ids(second)}) == 5


@pytest.mark.parametrize("tenant_id", ["acme", None])
@pytest.mark.parametrize("is_enabled", [False, True])
def test_a_backdated_event_that_was_never_queued_counts_as_missed(wait, tenant_id, is_enabled):
    endpoint = disable(OPERATOR, make_endpoint(tenant_id=tenant_id))
    wait(seconds=1)
    with transaction.atomic():
        for hours in (0, 23, 25, 240):
            emit("order.paid", {}, tenant="acme", occurred_at=timezone.now() - hours * HOUR)
    wait(seconds=0)
    endpoint = endpoints.update(endpoint, enabled=is_enabled)

    offer = build_recovery_offer(load_account(endpoint, timezone.now()))

    endpoint = endpoints.update(endpoint, enabled=True)
    assert offer.total == finished(recover(OPERATOR, endpoint, since=offer.since)).done == 4


def test_a_backdated_event_does_not_extend_the_recovery_to_older_events(wait):
    make_event(age=100 * HOUR)
    endpoint = disable(OPERATOR, make_endpoint())
    wait(seconds=1)
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme", occurred_at=timezone.now() - 240 * HOUR)
    wait(seconds=0)
    endpoint = endpoints.update(endpoint, enabled=True)

    offer = build_recovery_offer(load_account(endpoint, timezone.now()))

    assert offer.total == finished(recover(OPERATOR, endpoint, since=offer.since)).done == 1
