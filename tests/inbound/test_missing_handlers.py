"""An event for which any process had a handler is never ignored, and a mistyped handler is logged."""

import pytest

from tests.support.providers.requests import NOW, REQUESTS
from tests.support.providers.signing import handled
from webhooks_app.db.transactions import db_now
from webhooks_app.inbound import handlers, store, webhook_handler
from webhooks_app.inbound.processing import process_due
from webhooks_app.inbound.providers import PROVIDERS, InboundRequest
from webhooks_app.models import InboundEvent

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
    assert "This worker has no handler for inbound event" in caplog.text

    seen = handled(provider)
    retry()
    assert describe(seen) == expected
    assert get_outcomes() == {("processed", "")}


def test_event_fails_if_no_worker_ever_has_its_handler(caplog):
    webhook_handler("stripe")(print)
    receive("stripe")
    forget_handlers()
    for _ in range(12):
        retry()
        assert get_outcomes() == {("pending", "handler_missing")}
    retry()
    assert get_outcomes() == {("failed", "handler_missing")}
    assert "failed permanently" in caplog.text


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
        (["pull_request"], "pull_request.opened", "pull_request.*"),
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
    seen = handled("github", *types)
    if has_other_handler:
        handled("github")
    for number in range(2):
        InboundEvent.objects.create(provider="github", event_id=str(number), type=event_type, body=b"{}")
        process_due()
    hints = [record.getMessage().partition("Did you mean ")[2] for record in caplog.records]
    assert hints == ([f"{suggestion!r}?"] if suggestion else [])
    assert not (suggestion and seen)
