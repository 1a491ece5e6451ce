"""A handler that keeps failing is reported everywhere, and blocks neither a deployment nor the heartbeat."""

from datetime import timedelta
from itertools import count

import pytest

from tests.conformance.driving import now
from tests.conformance.monitoring import Monitor, scrape
from tests.support.actions.builders import OPERATOR
from webhooks_app.extensions import InboundProvider, ParsedEvent
from webhooks_app.inbound import handlers, webhook_handler
from webhooks_app.inbound.actions import erase_body
from webhooks_app.inbound.processing import claim_events, process_due
from webhooks_app.models import InboundEvent
from webhooks_app.ops.doctor import CHECKS, Level
from webhooks_app.ops.heartbeat import find_outages
from webhooks_app.worker.sweep import run_sweep

_numbers = count()


@pytest.fixture(autouse=True)
def broken_types(db, product, clock):
    """The event types whose handlers raise an exception."""
    product(ALERT_EMAILS=["ops@example.com"], INBOUND_SECRETS={"stripe": "whsec_x"})
    types = {"invoice.paid": KeyError, "charge.refunded": ValueError}

    @webhook_handler("stripe", *types)
    def handle(webhook):
        if webhook.type in types:
            raise types[webhook.type]("a customer's secret")

    return types


@pytest.fixture
def watch(clock):
    """Return a function that lets time pass while a worker runs, and returns the alerts."""
    monitor = Monitor()

    def run(steps, *, minutes=1, work=process_due):
        alerts = []
        for _ in range(steps):
            work()
            clock.advance(minutes=minutes)
            run_sweep("default")
            work()
            alerts += [text for text in monitor.alerts() if "Inbound" in text]
        return alerts

    return run


def receive(event_type="invoice.paid", **columns):
    defaults = {
        "handlers": [f"{__name__}.broken_types.<locals>.handle"],
        "next_at": now(),
        "received_at": now(),
        "body": b"{}",
    }
    return InboundEvent.objects.create(
        provider="stripe", event_id=str(next(_numbers)), type=event_type, **defaults | columns
    )


def find_problems():
    findings = [row for name, check, _ in CHECKS if name.startswith("inbound") for row in check()]
    return [row for row in findings if row.level is not Level.OK]


@pytest.mark.parametrize(
    ("event_type", "work", "error"),
    [
        ("invoice.paid", process_due, "KeyError in"),
        ("invoice.created", process_due, "handler_missing"),
        ("invoice.paid", lambda: claim_events(1), "worker_lost"),
    ],
)
def test_lasting_failure_is_reported_until_it_is_repaired(watch, admin_client, event_type, work, error):
    event = receive(event_type)
    assert watch(2, minutes=2, work=work) == []
    assert find_problems() == []

    (alert,) = watch(5, minutes=6, work=work)
    (finding,) = find_problems()
    assert finding.level is Level.WARNING
    page = admin_client.get("/admin/webhooks_app/").text
    assert "inboundevent/?state=failing" in page
    for text in (alert, f"{finding.message} {finding.fix}", page):
        assert f"1 from stripe with {error}" in text
        assert f"such as event {event.pk}" in text
        assert "webhooks_retry_inbound" in text
        assert "a customer's secret" not in text
    assert "Some webhooks from providers have not been handled" in page
    samples = scrape()
    assert (samples["webhook_inbound_failing"], samples["webhook_stalled{inbound}"]) == (1, 0)
    assert find_outages() == []

    handlers._entries.clear()
    webhook_handler("stripe")(lambda webhook: None)
    (alert,) = watch(4, minutes=15)
    assert alert.startswith("Inbound handlers: resolved.")
    assert find_problems() == []
    assert scrape()["webhook_inbound_failing"] == 0


def test_brief_failure_causes_no_alert(watch, broken_types):
    receive()
    assert watch(4, minutes=2) == []
    broken_types.clear()
    assert watch(4, minutes=6) == []
    assert InboundEvent.objects.get().state == "processed"


def test_running_fourth_attempt_has_not_failed_yet():
    receive(attempts=3, error="KeyError in shop.paid")
    assert claim_events(1)
    assert find_problems() == []


def test_events_from_before_an_upgrade_cause_no_alert(watch):
    columns = {"handlers": None, "received_at": now() - timedelta(days=3)}
    receive(state="failed", attempts=13, error="KeyError", next_at=None, finished_at=now(), **columns)
    receive("invoice.created", attempts=1, claim="0" * 32, **columns)
    assert watch(3, minutes=10) == []
    assert scrape()["webhook_inbound_failing"] == 0


@pytest.mark.slow
def test_another_error_gets_an_alert_but_further_events_do_not(watch):
    alerts = []
    for _ in range(12):
        receive()
        alerts += watch(1, minutes=5)
    assert len(alerts) == 1
    receive("charge.refunded")
    (alert,) = watch(6, minutes=5)
    assert "1 from stripe with ValueError" in alert


@pytest.mark.slow
def test_alert_is_repeated_daily_and_a_permanent_failure_is_not_called_resolved(watch):
    receive()
    *reminders, last = watch(48, minutes=2 * 60)
    assert len(reminders) in (3, 4)
    assert all("keep failing" in text for text in reminders)
    assert "events have failed permanently (1)" in last
    assert "resolved" not in last


def test_erasing_dismisses_the_events_of_a_removed_handler(watch):
    event = receive("invoice.created")
    (alert,) = watch(4, minutes=6)
    assert "erase the events" in alert
    erase_body(OPERATOR, event)
    assert find_problems() == []


class Broken(InboundProvider):
    def verify(self, request, secret):
        return True

    def events(self, request):
        return [ParsedEvent(None, request.json()["event"])]


def test_request_that_a_providers_class_cannot_read_is_reported(watch, product, client, caplog):
    account = {"scheme": f"{__name__}.Broken", "secrets": ["x"]}
    product(ALERT_EMAILS=["ops@example.com"], INBOUND_SECRETS={"shop": account})
    assert client.post("/webhooks/in/shop/", "{}", "application/json").status_code == 200
    InboundEvent.objects.update(next_at=now(), received_at=now())
    (alert,) = watch(6, minutes=6)
    assert "1 from shop with provider_class_error" in alert
    assert "parsed again" in alert
    assert "webhooks_retry_inbound" in alert
    assert "This worker lacks a handler" not in caplog.text

    erase_body(OPERATOR, InboundEvent.objects.get())
    assert find_problems() == []
