"""Erasure during concurrent requests, replays, fan-outs and crashes."""

import threading
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    URL,
    leased,
    make_attempt,
    make_delivery,
    make_endpoint,
    together,
    wait_for_a_blocked_session,
)
from tests.support.actions.erasing import CANARY, canaries, copy_of, gone_on, personal
from tests.support.actions.jobs import counts, finished, one_batch
from tests.support.pipeline.driving import claim, committed, send
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.deliveries import replay as replay_module
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention import erase_events, erase_steps
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.erase_steps import POLL_INTERVAL_SECONDS
from webhooks_app.core.states import CANCELLED, DELIVERED
from webhooks_app.destinations import https
from webhooks_app.events import emit
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Attempt, Delivery, Event, Job, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline

pytestmark = committed
pg = pytest.mark.pg

DAY = timedelta(days=1)
ECHO = {"body": CANARY, "x_echo": CANARY.decode()}


@pytest.fixture
def receiver(monkeypatch) -> Receiver:
    """Returns scripted responses without using the network."""
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


class Breakpoint:
    """A breakpoint at which a thread waits until it is released."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self._free = threading.Event()

    def __call__(self) -> None:
        self.reached.set()
        assert self._free.wait(TIMEOUT_SECONDS), "nobody lets it go on"

    def go_on(self) -> None:
        self._free.set()

    def before(self, function):
        """Wrap `function` so that its first call waits at this breakpoint."""

        def stopping(*given, **named):
            if not self.reached.is_set():
                self()
            return function(*given, **named)

        return stopping


def start_in_thread(work):
    """Start the work in a thread, and return a function that waits for its result."""
    result = []

    def run():
        try:
            result.append(work())
        except Exception as error:
            result.append(error)
        finally:
            connection.close()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()

    def joined():
        thread.join(TIMEOUT_SECONDS)
        assert not thread.is_alive(), "it hangs"
        return result[0]

    return joined


def replay_new(endpoint, event) -> int:
    return replay(OPERATOR, endpoint, event_ids=[event.public_id], webhook_id="new").queued


def with_envelope(event: Event) -> Event:
    """Give the event a body that a copy can be made of."""
    body = b'{"id":"%b","data":"%b"}' % (event.public_id.encode(), CANARY)
    OutboxEntry.objects.filter(pk=event.outbox_id).update(body=body)
    return event


def replies() -> list[tuple[bytes, list[object]]]:
    return [(bytes(each.reply_body), each.reply_headers) for each in Attempt.objects.all()]


def deliver_twice(endpoint):
    """A worker postpones a delivery that has no payload, and withdraws it when it is due again."""
    inline.deliver([endpoint.pk])
    Delivery.objects.update(due_at=timezone.now())
    inline.deliver([endpoint.pk])


@pg
def test_copy_committed_after_the_erasure_is_not_sent(monkeypatch, receiver: Receiver):
    """The copy has no payload, so the erasure does not wait for it."""
    row, event = make_endpoint(), with_envelope(personal(identity_id="ann"))
    pause_point = Breakpoint()
    monkeypatch.setattr(
        replay_module, "_check_replay_allowed", pause_point.before(replay_module._check_replay_allowed)
    )
    copying = start_in_thread(lambda: replay_new(row, event))
    assert pause_point.reached.wait(TIMEOUT_SECONDS)
    assert finished(erase(OPERATOR, identity_id="ann", all_tenants=True)).state == "succeeded"
    pause_point.go_on()
    assert copying() == 1
    deliver_twice(row)
    late = Delivery.objects.get()
    assert (late.event.replay_of, late.state, late.last_error) == (
        event.pk,
        CANCELLED,
        "event_erased",
    )
    assert (receiver.requests, canaries()) == ([], 0)


def test_response_to_an_in_flight_copy_is_erased(receiver: Receiver):
    row = make_endpoint()
    receiver.always(row, reply(500, **ECHO))
    replay_new(row, with_envelope(personal(identity_id="ann")))
    record = send(claim(row))
    assert CANARY in receiver.requests[0].body
    job = finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    record()
    assert (job.state, canaries()) == ("running", 1)
    assert gone_on(job).state == "succeeded"
    assert (canaries(), Delivery.objects.get().state) == (0, CANCELLED)


def test_response_to_a_copy_that_is_made_during_the_erasure_is_erased(monkeypatch, receiver: Receiver):
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 1)
    row = make_endpoint()
    receiver.always(row, reply(200, **ECHO))
    events = [with_envelope(personal(identity_id="ann")) for _ in range(2)]
    job = one_batch(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert replay_new(row, events[1]) == 1
    send(claim(row))()
    assert canaries() == 2
    assert (gone_on(job).state, canaries()) == ("succeeded", 0)


def test_response_to_an_in_flight_request_is_erased(receiver: Receiver):
    taking, refusing = make_endpoint(), make_endpoint(url=URL + "/refused")
    receiver.always(taking, reply(200, **ECHO)), receiver.always(refusing, reply(500, **ECHO))
    event = personal(identity_id="ann")
    rows = [make_delivery(each, event) for each in (taking, refusing)]
    record = send(claim(taking, refusing))
    assert {request.body for request in receiver.requests} == {b'{"data":"%b"}' % CANARY}
    job = finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    # The stored body is gone, but a worker still has it in memory.
    assert (job.state, canaries()) == ("running", 0)
    record()
    assert canaries() == 2
    assert counts(gone_on(job)) == ("succeeded", 1, 1, 0)
    assert replies() == [(b"", [])] * 2
    states = [Delivery.objects.values_list("state", "attempts").get(pk=row.pk) for row in rows]
    assert states == [(DELIVERED, 1), (CANCELLED, 1)]
    assert not claim(taking, refusing).deliveries


def test_waiting_job_is_delayed_and_can_be_cancelled():
    make_delivery(make_endpoint(), personal(identity_id="ann"), **leased())
    started_at = timezone.now()
    job = finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    for _ in range(2):
        assert started_at <= job.claimed_until - timedelta(seconds=POLL_INTERVAL_SECONDS) <= timezone.now()
        started_at = timezone.now()
        Job.objects.update(claimed_until=started_at)
        one_batch(job)
        assert job.state == "running"
    cancel_job(OPERATOR, job)
    assert gone_on(job).state == "cancelled"
    assert job.params == {}


def test_worker_with_an_expired_lease_records_nothing(receiver: Receiver):
    row = make_endpoint()
    receiver.always(row, reply(200, **ECHO))
    open_one = make_delivery(row, personal(identity_id="ann"))
    record = send(claim(row))
    # A finished delivery is being resent manually.
    manual = make_delivery(make_endpoint(), personal(identity_id="ann"), state=DELIVERED, **leased())
    job = finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    assert job.params["busy"] == [open_one.pk, manual.pk]
    Delivery.objects.update(lease_until=timezone.now() - DAY)
    assert gone_on(job).state == "succeeded"
    assert not record().attempts
    assert not Delivery.objects.filter(lease_token__isnull=False).exists()
    assert (canaries(), Attempt.objects.count()) == (0, 0)
    manual.refresh_from_db()
    assert manual.state == DELIVERED


def test_running_resend_is_awaited_and_new_ones_are_rejected(receiver: Receiver):
    row, event = make_endpoint(), personal(identity_id="ann")
    delivery = make_delivery(row, event, state=DELIVERED)
    jobs = []

    def respond(request):
        jobs.append(finished(erase(OPERATOR, identity_id="ann", all_tenants=True)))
        return reply(200, **ECHO)

    receiver.always(row, respond)
    resend(OPERATOR, delivery)
    assert (jobs[0].state, canaries()) == ("running", 1)
    assert gone_on(jobs[0]).state == "succeeded"
    assert canaries() == 0
    with pytest.raises(Conflict) as caught:
        resend(OPERATOR, delivery)
    assert caught.value.code == "event_unavailable"


def test_late_replay_is_withdrawn(receiver: Receiver):
    row, event = make_endpoint(), personal(identity_id="ann")
    # Simulate a recovery job that read before the erasure and wrote after it.
    finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    late = make_delivery(row, event)
    deliver_twice(row)
    late.refresh_from_db()
    assert (late.state, late.last_error, receiver.requests) == (CANCELLED, "event_erased", [])


@pg
def test_a_fan_out_that_has_read_the_entry_is_waited_for(monkeypatch):
    row = make_endpoint()
    with transaction.atomic():
        emit("order.paid", {"name": CANARY.decode()}, tenant="acme", identity="ann")
    pause_point = Breakpoint()
    monkeypatch.setattr(batch, "mark_dispatched", pause_point.before(batch.mark_dispatched))
    fanning_out = start_in_thread(inline.fan_out)
    assert pause_point.reached.wait(TIMEOUT_SECONDS)
    job = erase(OPERATOR, identity_id="ann", all_tenants=True)
    erasing = start_in_thread(lambda: finished(job))
    wait_for_a_blocked_session()
    pause_point.go_on()
    fanning_out()
    assert counts(erasing()) == ("succeeded", 1, 1, 0)
    assert not OutboxEntry.objects.exists()
    assert Delivery.objects.values_list("endpoint_id", "state").get() == (row.pk, CANCELLED)
    assert Event.objects.values_list("outbox_id", "outbox_alias").get(type="order.paid") == (None, None)


@pytest.mark.slow
@pg
def test_concurrent_erasures_of_the_same_events_succeed(monkeypatch):
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 3)
    rows = [make_endpoint() for _ in range(2)]
    for _ in range(10):
        event = personal(identity_id="ann", subject="order/1")
        attempt = make_attempt(make_delivery(rows[0], event))
        Attempt.objects.filter(pk=attempt.pk).update(reply_body=CANARY)
        make_delivery(rows[1], copy_of(event))
    jobs = [erase(OPERATOR, identity_id="ann", all_tenants=True), erase(OPERATOR, tenant_id="acme")]
    together(*[lambda job=job: gone_on(job) for job in jobs])
    for job in jobs:
        assert gone_on(job).state == "succeeded"
    assert canaries() == 0
    assert set(Delivery.objects.values_list("state", flat=True)) == {CANCELLED}


def test_job_recovers_from_a_crash_while_waiting(monkeypatch, receiver: Receiver):
    row = make_endpoint()
    receiver.always(row, reply(200, **ECHO))
    delivery = make_delivery(row, personal(identity_id="ann"))
    record = send(claim(row))
    job = finished(erase(OPERATOR, identity_id="ann", all_tenants=True))
    record()

    def die(*_, **__):
        raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(erase_events, "erase_attempt_data", die)
        Job.objects.update(claimed_until=None)
        with pytest.raises(SystemExit):
            one_batch(job)
    assert canaries() == 1
    assert gone_on(job).state == "succeeded"
    delivery.refresh_from_db()
    assert (canaries(), delivery.state) == (0, DELIVERED)
