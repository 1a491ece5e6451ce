"""An event for which any process had a handler is never ignored, and a mistyped handler is logged."""

from datetime import timedelta
from functools import partial

import pytest
from asgiref.sync import async_to_sync

from tests.support.pipeline.fixtures import clock
from tests.support.providers.requests import NOW, REQUESTS
from tests.support.providers.signing import handled
from webhooks_app.db.transactions import db_now
from webhooks_app.inbound import handlers, store, webhook_handler
from webhooks_app.inbound.processing import claim_events, extend_claims, process_due, process_event
from webhooks_app.inbound.providers import PROVIDERS, InboundRequest
from webhooks_app.inbound.triage import HANDOVER_TIME, MAX_CANDIDATES, PAGE_SIZE, triage_events
from webhooks_app.models import InboundEvent

__all__ = ["clock"]

pytestmark = pytest.mark.django_db


def forget_handlers():
    handlers._entries.clear()


def receive(name):
    sample = REQUESTS[name]
    headers = {name.lower(): value for name, value in sample.headers.items()}
    request = InboundRequest(sample.body.encode(), headers, url=sample.url, now=NOW)
    store.store_request(sample.provider, None, PROVIDERS[sample.provider], request)


def retry():
    InboundEvent.objects.filter(state="pending").update(next_at=db_now("default"))
    process_due()


def get_outcomes():
    return set(InboundEvent.objects.values_list("state", "error"))


def describe(webhooks):
    """Sort by ID, because the events of a batch are handled in any order."""
    return sorted((webhook.id, webhook.headers, webhook.query) for webhook in webhooks)


@pytest.mark.parametrize("name", [name for name, sample in REQUESTS.items() if sample.events])
def test_event_waits_for_a_worker_with_its_handler(name, caplog):
    provider = REQUESTS[name].provider
    receive(name)
    expected = describe(handled(provider))
    InboundEvent.objects.all().delete()

    receive(name)
    forget_handlers()
    process_due()
    assert get_outcomes() == {("pending", "handler_missing")}
    assert "This worker lacks a handler for inbound event" in caplog.text

    seen = handled(provider)
    retry()
    assert describe(seen) == expected
    assert get_outcomes() == {("processed", "")}


def deploy(calls, *names, failing=()):
    """Replace this process's handlers. A name such as `a2` is the handler `a` after a rename."""
    forget_handlers()
    for name in names:

        def handle(webhook, name=name):
            if name in failing:
                raise KeyError
            calls.append(name[0])

        handle.__qualname__ = name
        webhook_handler("stripe")(handle)


@pytest.mark.parametrize("outdated", [[], ["a"], ["b"]])
def test_outdated_worker_uses_up_no_attempts(outdated):
    calls = []
    deploy(calls, "a", "b")
    receive("stripe")
    deploy(calls, *outdated)
    for _ in range(15):
        retry()
        assert get_outcomes() == {("pending", "handler_missing")}
    assert InboundEvent.objects.get().attempts == 0
    deploy(calls, "a", "b")
    retry()
    assert (sorted(calls), get_outcomes()) == (["a", "b"], {("processed", "")})


@pytest.mark.parametrize(
    ("deployed", "expected_calls", "error"),
    [
        (["a", "b"], "ab", ""),
        (["a2", "b"], "ab", ""),
        (["b", "a2"], "ab", ""),
        (["a", "b2"], "ab", ""),
        (["a2", "b2"], "ab", ""),
        (["c", "a", "b"], "acb", ""),
        (["b"], "ab", ""),
        (["a"], "a", "handler_missing"),
        (["a2", "b", "c"], "ab", "handler_missing"),
    ],
)
def test_finished_handler_is_not_repeated_after_a_deployment(deployed, expected_calls, error):
    calls = []
    deploy(calls, "a", "b", failing=["b"])
    receive("stripe")
    process_due()
    deploy(calls, *deployed)
    retry()
    retry()
    assert "".join(calls) == expected_calls
    assert get_outcomes() == {("pending" if error else "processed", error)}


@pytest.mark.parametrize(("outdated", "current"), [(["a"], ["a2", "b"]), (["a", "b"], ["ab"])])
def test_outdated_worker_does_not_call_handlers_that_have_been_split_or_merged(outdated, current):
    calls = []
    deploy(calls, *current)
    receive("stripe")
    for names in (outdated, current):
        deploy(calls, *names)
        retry()
    assert (calls, get_outcomes()) == ([name[0] for name in current], {("processed", "")})


class Handler:
    def __init__(self, calls):
        self.calls = calls

    def handle(self, webhook):
        self.calls.append(type(self).__name__)


class Old(Handler):
    pass


class New(Handler):
    pass


def make_partials(calls):
    def old(calls, webhook):
        calls.append("Old")

    def new(calls, webhook):
        calls.append("New")

    return partial(old, calls), partial(new, calls)


def make_methods(calls):
    return Old(calls).handle, New(calls).handle


def make_lambdas(calls):
    return lambda webhook: calls.append("Old"), lambda webhook: calls.append("New")


def register(*functions):
    forget_handlers()
    for function in functions:
        webhook_handler("stripe")(function)


@pytest.mark.parametrize("make", [make_partials, make_methods, make_lambdas])
def test_handler_that_is_added_in_front_is_not_taken_for_a_finished_one(make):
    def fail_once(webhook):
        assert webhook.attempt > 1

    calls = []
    old, new = make(calls)
    register(old, fail_once)
    receive("stripe")
    process_due()
    register(new, old, fail_once)
    retry()
    if make is make_lambdas:
        assert (calls, get_outcomes()) == (["Old"], {("pending", "handler_missing")})
    else:
        assert (calls, get_outcomes()) == (["Old", "New"], {("processed", "")})


@pytest.mark.parametrize("make", [make_partials, make_methods, make_lambdas])
def test_outdated_worker_does_not_record_its_handler_as_a_new_one(make):
    calls = []
    old, new = make(calls)
    register(new, old)
    receive("stripe")
    for functions in ([old], [new, old]):
        register(*functions)
        retry()
    assert (sorted(calls), get_outcomes()) == (["New", "Old"], {("processed", "")})


def test_wrapped_coroutine_function_is_known_by_its_own_path():
    async def handle(webhook):
        pass

    register(async_to_sync(handle))
    receive("stripe")
    assert InboundEvent.objects.get().handlers == [f"{__name__}.{handle.__qualname__}"]


def work(limit):
    """Do one round of a worker that is not the only one."""
    claimed = claim_events(limit, triage_events().candidates)
    if claimed:
        extend_claims(claimed)
    for event in claimed:
        process_event(event)


@pytest.mark.parametrize("outdated", [[], ["a"], ["a", "c"]])
def test_outdated_worker_leaves_a_backlog_to_a_slow_current_one(outdated, clock):
    calls = []
    deploy(calls, "a", "b")
    receive("stripe")
    columns = InboundEvent.objects.values("provider", "type", "body", "handlers").get()
    InboundEvent.objects.bulk_create(
        InboundEvent(event_id=str(number), **columns) for number in range(PAGE_SIZE + MAX_CANDIDATES)
    )
    InboundEvent.objects.update(next_at=db_now("default"))
    for number in range(8):
        clock.advance(seconds=5)
        InboundEvent.objects.create(provider="github", event_id=str(number), next_at=db_now("default"))
        deploy(calls, *outdated)
        pushes = []
        webhook_handler("github")(pushes.append)
        work(4)
        assert len(pushes) == 1, "the backlog must not hide other events"
        deploy(calls, "a", "b")
        work(1)
    assert "".join(calls) == "ab" * 8
    waiting = InboundEvent.objects.filter(state="pending")
    assert set(waiting.values_list("attempts", "error")) == {(0, "")}

    # The current worker has ended.
    deploy(calls)
    clock.advance(seconds=(HANDOVER_TIME + timedelta(minutes=1)).total_seconds())
    work(4)
    assert waiting.filter(attempts=0, error="handler_missing").count() == PAGE_SIZE


def test_busy_worker_does_not_wait_for_itself_if_its_handler_lacks_a_type(clock):
    webhook_handler("stripe")(print)
    receive("stripe")
    forget_handlers()
    webhook_handler("stripe", "other")(print)
    clock.advance(seconds=HANDOVER_TIME.total_seconds() + 1)
    extend_claims([])
    work(4)
    assert get_outcomes() == {("pending", "handler_missing")}


def test_event_is_ignored_if_the_web_process_only_has_other_handlers(caplog):
    webhook_handler("stripe", "customer.deleted")(print)
    webhook_handler("github")(print)
    receive("stripe")
    process_due()
    assert get_outcomes() == {("ignored", "")}
    assert not caplog.records


def test_failed_attempt_of_a_handler_that_only_workers_import_is_not_forgotten():
    receive("stripe")
    webhook_handler("stripe")(lambda webhook: 1 / 0)
    process_due()
    forget_handlers()
    retry()
    assert get_outcomes() == {("pending", "handler_missing")}


@pytest.mark.parametrize(
    ("types", "event_type", "suggestion"),
    [
        (["push", "bounce"], "Bounce.HardBounce", "Bounce.*"),
        (["customer.subscription"], "customer.subscription.deleted", "customer.subscription.*"),
        (["Invoice.Paid"], "invoice.paid", "invoice.paid"),
        (["pull_request"], "pull_request_review.submitted", None),
        (["pull_request", "pull_request.*"], "pull_request.opened", None),
        (["invoice.paid"], "invoice.voided", None),
    ],
)
@pytest.mark.parametrize("has_other_handler", [False, True])
def test_handler_that_narrowly_misses_a_type_is_logged_once(
    types, event_type, suggestion, has_other_handler, caplog
):
    seen = handled("shop", *types)
    if has_other_handler:
        handled("shop")
    for number in range(2):
        InboundEvent.objects.create(provider="shop", event_id=str(number), type=event_type, body=b"{}")
        process_due()
    hints = [record.getMessage().partition("Did you mean ")[2] for record in caplog.records]
    assert hints == ([f"{suggestion!r}?"] if suggestion else [])
    assert not (suggestion and seen)
