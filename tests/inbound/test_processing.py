"""Handlers are called, are retried on failure, and never run concurrently for one event."""

import threading
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from datetime import timedelta
from enum import Enum
from functools import wraps
from typing import Any

import pytest
from django.db import connection, transaction
from django.test import override_settings
from django.utils.functional import lazystr

from tests.support.pipeline.fixtures import Clock
from tests.support.plans import explained
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import tasks
from webhooks_app.core.handler_threads import SHARED_THREADS
from webhooks_app.db import transactions
from webhooks_app.db.transactions import db_now
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.inbound import InboundWebhook, Proof, handlers, processing, triage, webhook_handler
from webhooks_app.models import InboundEvent
from webhooks_app.worker import callbacks, inbound, jobs, standalone
from webhooks_app.worker.inbound import InboundThreads

State = InboundEvent.State


def received(**values: Any) -> InboundEvent:
    given = {
        "provider": "stripe",
        "event_id": "evt_1",
        "type": "invoice.paid",
        "body": b'{"id": 1}',
        **values,
    }
    return InboundEvent.objects.create(**given)


def later(event: InboundEvent) -> None:
    """Make the next attempt due."""
    InboundEvent.objects.filter(pk=event.pk).update(next_at=db_now("default") - timedelta(seconds=1))


@pytest.mark.django_db
def test_handlers_receive_matching_events() -> None:
    seen: list[tuple[str, InboundWebhook]] = []
    for name, types in (
        ("all", ()),
        ("paid", ("invoice.paid",)),
        ("some", ("x", "invoice.*")),
        ("no", ("x",)),
    ):
        webhook_handler("stripe", *types)(lambda webhook, name=name: seen.append((name, webhook)))
    webhook_handler("github")(lambda webhook: seen.append(("github", webhook)))
    event = received(tenant_id="acme")
    processing.process_due()
    assert [name for name, _ in seen] == ["all", "paid", "some"]
    webhook = seen[0][1]
    assert (webhook.provider, webhook.tenant, webhook.id, webhook.type) == (
        "stripe",
        "acme",
        "evt_1",
        "invoice.paid",
    )
    assert (webhook.data, webhook.attempt, webhook.proves) == ({"id": 1}, 1, Proof.PAID)
    event.refresh_from_db()
    assert (event.state, event.next_at, event.claim) == (State.PROCESSED, None, None)
    processing.process_due()
    assert len(seen) == 3


@pytest.mark.django_db
def test_event_without_a_handler_is_ignored() -> None:
    event = received()
    processing.process_due()
    event.refresh_from_db()
    assert event.state == State.IGNORED


@pytest.mark.parametrize(
    "arguments",
    [
        ("stripe", ["invoice.paid", "invoice.voided"]),
        ("stripe", "invoice.paid", ("invoice.voided",)),
        ("stripe", None),
        ("stripe", b"invoice.paid"),
        ("stripe", Enum("Type", {"PAID": "invoice.paid"}).PAID),
    ],
)
def test_type_that_is_not_a_string_is_rejected(arguments: Any) -> None:
    with pytest.raises(ConfigurationError, match="separate string"):
        webhook_handler(*arguments)


@pytest.mark.django_db
def test_wrong_provider_causes_a_warning_and_leaves_other_handlers_working(caplog: Any) -> None:
    name = Enum("Name", {"STRIPE": "stripe", "PAID": "invoice.paid"}, type=str)
    seen: list[object] = []
    for provider in (None, ["stripe", "github"], name.STRIPE, lazystr("stripe")):
        webhook_handler(provider, name.PAID)(lambda webhook, provider=provider: seen.append(provider))
    assert caplog.text.count("will never be called") == 2
    assert handlers.get_handled_providers() == {"stripe"}
    received()
    processing.process_due()
    assert seen == ["stripe", "stripe"]


def test_async_handler_is_rejected() -> None:
    async def handler(webhook: InboundWebhook) -> None:
        """This coroutine would never be awaited."""

    with pytest.raises(ConfigurationError, match="asynchronous"):
        webhook_handler("stripe")(handler)


async def coroutine_handler(webhook):
    """This is never awaited."""


async def asynchronous_generator_handler(webhook):
    yield


def generator_handler(webhook):
    yield


@pytest.mark.django_db
@pytest.mark.parametrize("handler", [coroutine_handler, asynchronous_generator_handler, generator_handler])
def test_handler_whose_body_never_runs_has_failed(handler, caplog):
    """A synchronous decorator hides what kind of function the handler is."""
    webhook_handler("stripe")(wraps(handler)(lambda webhook: handler(webhook)))
    event = received()
    processing.process_due()
    event.refresh_from_db()
    assert (event.state, event.error) == (State.PENDING, f"TypeError in {__name__}.{handler.__name__}")
    assert "must be a synchronous function" in caplog.text


@pytest.mark.django_db
def test_a_handler_that_fails_for_a_day_loses_nothing(caplog: pytest.LogCaptureFixture) -> None:
    is_broken, calls = True, 0

    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        nonlocal calls
        calls += 1
        if is_broken:
            raise RuntimeError("secret of a customer")

    event, started_at = received(), db_now("default")
    waited = timedelta()
    while waited < timedelta(days=1):
        processing.process_due()
        event.refresh_from_db()
        assert event.state == State.PENDING
        assert event.error.startswith("RuntimeError in tests.inbound.test_processing")
        assert event.next_at is not None
        waited += event.next_at - started_at
        later(event)
    is_broken = False
    processing.process_due()
    event.refresh_from_db()
    assert (event.state, event.attempts, event.error) == (State.PROCESSED, calls, "")
    assert calls > 5


@pytest.mark.django_db
@pytest.mark.parametrize("error", [SystemExit, CancelledError, GeneratorExit])
def test_a_handler_cannot_end_its_thread(error: type[BaseException]) -> None:
    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        raise error

    event = received()
    processing.process_due()
    event.refresh_from_db()
    assert (event.state, event.error.partition(" ")[0]) == (State.PENDING, error.__name__)


@pytest.mark.django_db
def test_event_fails_after_its_last_retry() -> None:
    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        raise RuntimeError

    event = received()
    for _ in range(20):
        processing.process_due()
        event.refresh_from_db()
        if event.state != State.PENDING:
            break
        later(event)
    assert (event.state, event.attempts) == (State.FAILED, 13)
    assert event.next_at is None


@pytest.mark.django_db
def test_event_is_processed_again_after_a_worker_crash() -> None:
    seen: list[int] = []
    webhook_handler("stripe")(lambda webhook: seen.append(webhook.attempt))
    event = received()
    (lost,) = processing.claim_events(5)
    processing.process_due()
    assert not seen, "its worker may still be at it"
    later(event)
    processing.process_due()
    assert seen == [2]
    # The first worker was only stalled, and its late result must be ignored.
    processing.process_event(lost)
    event.refresh_from_db()
    assert (event.state, event.attempts) == (State.PROCESSED, 2)


@pytest.mark.django_db
def test_event_that_crashes_every_worker_fails_permanently() -> None:
    seen: list[int] = []
    webhook_handler("stripe")(lambda webhook: seen.append(webhook.attempt))
    event = received(attempts=13)
    processing.process_due()
    event.refresh_from_db()
    assert (event.state, event.error, seen) == (State.FAILED, "worker_lost", [])


@pytest.mark.django_db
def test_event_that_keeps_crashing_follows_the_retry_schedule(caplog):
    event = received()
    waited = timedelta()
    while event.state == State.PENDING:
        processing.claim_events(1)  # The worker dies if it gets the event.
        event.refresh_from_db()
        waited += event.next_at - db_now("default") if event.next_at else timedelta()
        later(event)
    assert (event.state, event.error, event.attempts) == (State.FAILED, "worker_lost", 13)
    assert waited > timedelta(days=2.5)
    assert caplog.text.count(f"of inbound event {event.pk} has no result") == 13
    assert "failed permanently" in caplog.text


@pytest.mark.django_db
@pytest.mark.parametrize("position", range(SHARED_THREADS))
def test_crashing_event_does_not_make_its_neighbors_fail(position):
    """Every retry is due when the worker starts again, so the jitter does not separate the events."""
    webhook_handler("stripe")(lambda webhook: None)
    events = [received(event_id=str(number)) for number in range(SHARED_THREADS)]
    crashing = events.pop(position)
    pending = InboundEvent.objects.filter(state=State.PENDING)
    while pending.update(next_at=db_now("default")):
        claimed = processing.claim_events(SHARED_THREADS)
        for event in claimed if crashing not in claimed else ():
            processing.process_event(event)
    neighbors = InboundEvent.objects.exclude(pk=crashing.pk)
    assert set(neighbors.values_list("state", "attempts")) == {(State.PROCESSED, 3)}
    assert InboundEvent.objects.get(pk=crashing.pk).state == State.FAILED


@pytest.fixture
def begin() -> Iterator[Callable[[], InboundThreads]]:
    threads: list[InboundThreads] = []

    def one() -> InboundThreads:
        threads.append(InboundThreads(interval=0.05))
        return threads[-1]

    yield one
    for each in threads:
        each.stop()
    assert all(each.join(TIMEOUT_SECONDS) for each in threads)


@pytest.mark.django_db(transaction=True)
def test_two_workers_share_the_events(begin: Callable[[], InboundThreads]) -> None:
    """No event is handled twice, and a slow handler does not delay the others."""
    seen: list[str] = []
    proceed = threading.Event()

    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        if webhook.id == "slow":
            proceed.wait(TIMEOUT_SECONDS)
        seen.append(webhook.id)

    received(event_id="slow")
    for number in range(8 * SHARED_THREADS):
        received(event_id=str(number))
    begin()
    begin()
    wait_for(lambda: len(seen) == 8 * SHARED_THREADS)
    assert sorted(seen) == sorted(map(str, range(8 * SHARED_THREADS)))
    proceed.set()
    wait_for(lambda: not InboundEvent.objects.filter(state=State.PENDING).exists())
    assert seen[-1] == "slow"
    assert set(InboundEvent.objects.values_list("attempts", flat=True)) == {1}


@pytest.mark.django_db(transaction=True)
def test_events_that_lost_their_worker_run_one_at_a_time(begin):
    started = []
    proceed = threading.Event()

    @webhook_handler("stripe")
    def paid(webhook):
        started.append(webhook.id)
        if webhook.id == "first":
            proceed.wait(TIMEOUT_SECONDS)

    for name in ("first", "second"):
        received(event_id=name, attempts=2, error="worker_lost")
    begin()
    wait_for(lambda: started == ["first"])
    received(event_id="new")
    wait_for(InboundEvent.objects.filter(state=State.PROCESSED).exists)
    assert started == ["first", "new"]
    proceed.set()
    wait_for(lambda: "second" in started)


@pytest.mark.django_db(transaction=True)
def test_events_without_a_handler_need_no_thread_and_no_further_wakeup(monkeypatch):
    monkeypatch.setattr(triage, "MAX_CANDIDATES", 2)
    monkeypatch.setattr(triage, "PAGE_SIZE", 5)
    threaded = []

    def process_event(event):
        threaded.append(event.event_id)
        processing.process_event(event)

    monkeypatch.setattr(inbound, "process_event", process_event)
    webhook_handler("stripe", "invoice.paid")(lambda webhook: None)
    for number in range(32):
        received(event_id=str(number), type="charge.updated")
    received(event_id="payment")
    with monkeypatch.context() as patch:
        patch.setattr(inbound, "CLAIM_DURATION", timedelta(days=1))
        threads = InboundThreads(interval=3_600)
    threads.wake()
    try:
        wait_for(lambda: not InboundEvent.objects.filter(state=State.PENDING).exists())
    finally:
        threads.stop()
        assert threads.join(TIMEOUT_SECONDS)
    assert threaded == ["payment"]
    assert InboundEvent.objects.filter(state=State.IGNORED, attempts=1, next_at=None).count() == 32


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_locked_event_does_not_keep_the_others_from_being_ignored(begin):
    locked = received(event_id="locked")
    received(event_id="free")
    with transaction.atomic():
        InboundEvent.objects.filter(pk=locked.pk).update(repeats=1)
        begin()
        wait_for(InboundEvent.objects.filter(event_id="free", state=State.IGNORED).exists)
    wait_for(InboundEvent.objects.filter(pk=locked.pk, state=State.IGNORED).exists)


@pytest.mark.django_db(transaction=True)
def test_wakeup_message_runs_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    """A warm shutdown waits for the running handler."""
    running, proceed = threading.Event(), threading.Event()

    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        running.set()
        proceed.wait(TIMEOUT_SECONDS)

    received()
    with override_settings(WEBHOOKS={"TESTING": True}):
        tasks.run_jobs()
        assert inbound.threads.present is None, "no provider is expected"
    with override_settings(WEBHOOKS={"TESTING": True, "INBOUND_SECRETS": {"stripe": "k"}}):
        tasks.run_jobs()
        assert running.wait(TIMEOUT_SECONDS)
        threading.Timer(0.1, proceed.set).start()
        tasks.drain()
    assert InboundEvent.objects.get().state == State.PROCESSED
    inbound.threads.present = jobs.thread.present = None


@pytest.mark.django_db(transaction=True)
def test_standalone_worker_runs_handlers() -> None:
    seen: list[str] = []
    webhook_handler("stripe")(lambda webhook: seen.append(webhook.id))
    received()
    stop, ended = threading.Event(), []
    with override_settings(WEBHOOKS={"TESTING": True, "INBOUND_SECRETS": {"stripe": "k"}, "QUEUE": "poll"}):
        thread = threading.Thread(target=lambda: ended.append(standalone.run(stop, interval=0.05)))
        thread.start()
        wait_for(lambda: not InboundEvent.objects.filter(state=State.PENDING).exists())
        stop.set()
        thread.join(TIMEOUT_SECONDS)
    assert (seen, ended) == (["evt_1"], [True])


@pytest.mark.django_db(transaction=True)
def test_claim_is_extended_for_a_slow_handler(
    begin: Callable[[], InboundThreads], monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    monkeypatch.setattr(transactions, "translate", clock)
    calls, proceed = [], threading.Event()

    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        calls.append(webhook.attempt)
        proceed.wait(TIMEOUT_SECONDS)

    event = received()
    begin()
    begin()
    wait_for(lambda: bool(calls))
    for _ in range(4):
        clock.advance(seconds=processing.CLAIM_DURATION.total_seconds() / 2)
        extended = InboundEvent.objects.filter(next_at__gte=db_now("default") + processing.CLAIM_DURATION)
        wait_for(extended.exists)
    proceed.set()
    wait_for(lambda: InboundEvent.objects.get().state == State.PROCESSED)
    event.refresh_from_db()
    assert (calls, event.attempts) == ([1], 1)


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.django_db
def test_extending_claims_does_not_scan_pending_events() -> None:
    waiting = (InboundEvent(provider="stripe", event_id=str(number)) for number in range(5_000))
    InboundEvent.objects.bulk_create(waiting)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_inboundevent")
    events = processing.claim_events(SHARED_THREADS)
    with explained(analyze=True) as plans:
        processing.extend_claims(events)
    assert plans.most_read("webhooks_app_inboundevent") <= 2 * SHARED_THREADS


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_hung_handlers_release_their_slots(
    begin: Callable[[], InboundThreads], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(processing, "CLAIM_DURATION", timedelta(seconds=1))
    monkeypatch.setattr(callbacks, "TIMEOUT_SECONDS", 0.5)
    seen, proceed = [], threading.Event()

    @webhook_handler("stripe")
    def paid(webhook: InboundWebhook) -> None:
        if webhook.id != "next" and webhook.attempt == 1:
            proceed.wait(TIMEOUT_SECONDS)
        seen.append((webhook.id, webhook.attempt))

    for number in range(SHARED_THREADS):
        received(event_id=str(number))
    received(event_id="next")
    begin()
    wait_for(lambda: len(seen) == SHARED_THREADS + 1)
    assert sorted(seen) == [*((str(number), 2) for number in range(SHARED_THREADS)), ("next", 1)]
    assert "timed out, and will be repeated" in caplog.text
    proceed.set()
    wait_for(lambda: all(thread.name != "webhooks-handler" for thread in threading.enumerate()))


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_events_wait_while_the_system_has_no_threads(
    begin: Callable[[], InboundThreads], monkeypatch: pytest.MonkeyPatch
) -> None:
    start, refused = threading.Thread.start, []

    def refuse(thread: threading.Thread) -> None:
        if thread.name == "webhooks-handler" and len(refused) < SHARED_THREADS:
            refused.append(thread)
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)
    webhook_handler("stripe")(lambda webhook: None)
    for number in range(2 * SHARED_THREADS):
        received(event_id=str(number))
    begin()
    wait_for(lambda: not InboundEvent.objects.filter(state=State.PENDING).exists())
    assert len(refused) == SHARED_THREADS
    assert set(InboundEvent.objects.values_list("state", "attempts")) == {(State.PROCESSED, 1)}
