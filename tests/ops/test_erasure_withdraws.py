"""An erasure withdraws events: they are not missed, cause no alert and are counted as canceled."""

import pytest
from django.core import mail

from tests.support.actions.jobs import one_batch
from tests.support.ops.scraping import scrape
from tests.support.pipeline.delays import OPERATOR, account_of, later, outcomes
from tests.support.pipeline.driving import ALIAS, check_invariants, claim, send, tick
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.pipeline.receiver import reply
from webhooks_app import cancel_event, endpoints, remove_tenant
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable, pause
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.jobs.recover import count_recoverable
from webhooks_app.actions.retention import erase as erasures
from webhooks_app.actions.retention import erase_steps
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Event, Partner, Tenant
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.ops.undelivered.totals import count_undelivered
from webhooks_app.pages.deliveries import explain_timing
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "second"]),
    pytest.mark.usefixtures("wait", "receiver"),
]
ERASED = ("cancelled", "event_erased")
CANCELLED_METRIC = "webhook_deliveries_finished_total{cancelled}"


@pytest.fixture(autouse=True)
def _alerts(network):
    network(
        ALERT_EMAILS=["ops@example.com"], UNPROVEN_RATE_LIMIT=None, OUTBOX_DATABASES=["default", "second"]
    )


def erase_tenant():
    erasures.erase(OPERATOR, tenant_id="a")
    run_jobs()


def assert_nothing_is_missed(*checked):
    for endpoint in checked:
        account = account_of(endpoint)
        assert (account.missed, account.fixed_by, list_missed_events(OPERATOR, endpoint).rows) == (
            0,
            None,
            [],
        )
    assert count_undelivered(db_now(ALIAS), count_unqueued=True).missed == 0
    assert scrape()[CANCELLED_METRIC] == Delivery.objects.filter(state="cancelled").count()


def assert_no_failure_is_reported(wait):
    for _ in range(3):
        wait(minutes=10)
        tick()
        send_alerts()
    assert ([message.subject for message in mail.outbox], scrape()["webhook_dead_total"]) == ([], 0)
    assert not Event.objects.filter(type="webhook.attempt_exhausted").exists()


def test_removing_a_tenant_is_no_failure_at_any_endpoint(receiver, wait):
    Tenant.objects.create(id="a", partner=Partner.objects.create(id="p"))
    others = [EndpointFactory(tenant_id=None), EndpointFactory(tenant_id=None, partner_id="p")]
    EndpointFactory(tenant_id="a")
    (ref,) = emit_for("a", deliver_at=later(days=1))
    wait(seconds=0)
    remove_tenant("a")
    run_jobs()
    assert_no_failure_is_reported(wait)
    assert (outcomes(ref.id), receiver.ids()) == ([ERASED] * 3, [])
    assert_nothing_is_missed(*others)
    assert explain_timing(Delivery.objects.first()) == "The event was erased."
    check_invariants()


@pytest.mark.slow
@pytest.mark.parametrize("outbox", ["default", "second"])
@pytest.mark.parametrize(
    "options",
    [{}, {"ordering": "fifo"}, {"debounce": {"quiet_seconds": 1}}],
    ids=["plain", "fifo", "debounce"],
)
def test_delivery_that_becomes_due_during_the_erasure(receiver, wait, monkeypatch, outbox, options):
    """The job stops all waiting events before it erases them."""
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 1)
    endpoint = EndpointFactory(tenant_id=None, **options)
    refs = [emit_for("a", using=outbox, subject=name)[0] for name in "123"]
    (other,) = emit_for("b")
    inline.fan_out()
    one_batch(erasures.erase(OPERATOR, tenant_id="a"))
    for _ in range(4):
        wait(seconds=11)
    assert [outcomes(ref.id) for ref in refs] == [[ERASED]] * 3
    run_jobs()
    assert_no_failure_is_reported(wait)
    assert receiver.ids() == [other.id]
    assert_nothing_is_missed(endpoint)
    check_invariants()


def test_pull_during_the_erasure(wait, network, monkeypatch):
    network(PULL_ENDPOINTS=True, PULL_IDLE_MINUTES=600)
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 1)
    endpoint, *_ = endpoints.create_pull(["*"], "a")
    refs = emit_for("a", 2)
    inline.fan_out()
    one_batch(erasures.erase(OPERATOR, tenant_id="a"))
    assert endpoints.pull(endpoint) == []
    run_jobs()
    assert [outcomes(ref.id) for ref in refs] == [[ERASED]] * 2
    assert scrape()["webhook_dead_total"] == 0


def test_missed_events_are_withdrawn(receiver, wait):
    failing = EndpointFactory(tenant_id="a", policy_overrides={"waits": []})
    disabled = EndpointFactory(tenant_id="a")
    disable(OPERATOR, disabled)
    receiver.script(failing, reply(503))
    (ref,) = emit_for("a")
    wait(seconds=1)
    assert [account_of(endpoint).missed for endpoint in (failing, disabled)] == [1, 1]
    erase_tenant()
    assert (outcomes(ref.id), count_recoverable(OPERATOR, failing, since=later(days=-1))) == ([ERASED], 0)
    assert_nothing_is_missed(failing, disabled)


def test_request_in_flight_is_not_retried(receiver, wait):
    endpoint = EndpointFactory(tenant_id="a")
    receiver.script(endpoint, reply(503))
    (ref,) = emit_for("a")
    inline.fan_out()
    record = send(claim(endpoint))
    erase_tenant()
    record()
    wait(seconds=2)
    run_jobs()
    assert (outcomes(ref.id), receiver.ids()) == ([ERASED], [ref.id])
    assert_nothing_is_missed(endpoint)


def test_replayed_event_stays_delivered(wait):
    endpoint = EndpointFactory(tenant_id="a")
    (ref,) = emit_for("a")
    wait(seconds=0)
    pause(OPERATOR, endpoint)
    replay(OPERATOR, endpoint, event_ids=[ref.id], webhook_id="same")
    erase_tenant()
    assert outcomes(ref.id) == [("delivered", "")]
    assert_nothing_is_missed(endpoint)


def test_metric_counts_each_withdrawal_once(wait):
    endpoint = EndpointFactory(tenant_id="a", debounce={"quiet_seconds": 5})
    superseded, *_ = emit_for("a", 3, subject="order/1")
    by_person, cancelled, _erased = emit_for("a", 3, deliver_at=later(days=1))
    wait(seconds=6)
    replay(OPERATOR, endpoint, event_ids=[superseded.id], webhook_id="same")
    cancel(OPERATOR, Delivery.objects.get(event__public_id=by_person.id))
    cancel_event(cancelled.id, tenant="a")
    wait(seconds=1)
    erase_tenant()
    erase_tenant()
    assert scrape()[CANCELLED_METRIC] == 5
    assert_nothing_is_missed(endpoint)


@pytest.mark.slow
@pytest.mark.parametrize(
    "criteria", [{"tenant_id": "a"}, {"subject": "ann"}, {"channel": "eu"}], ids=lambda value: min(value)
)
def test_backlog_is_stopped_first_and_ends_after_a_cancellation(receiver, wait, monkeypatch, criteria):
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 1)
    monkeypatch.setattr(erase_steps, "STOP_BATCH_SIZE", 2)
    EndpointFactory(tenant_id=None)
    sent = emit_for("a", 2, subject="ann", channels=["eu"])
    wait(seconds=1)
    backlog = emit_for("a", 5, subject="ann", channels=["eu"])
    (other,) = emit_for("b")
    inline.fan_out()
    job = erasures.erase(OPERATOR, **criteria, all_tenants="tenant_id" not in criteria)
    while not job.done:
        one_batch(job)
    assert cancel_job(OPERATOR, job).done == 1
    assert_no_failure_is_reported(wait)
    assert set(receiver.ids()) == {ref.id for ref in (*sent, other)}
    assert [outcomes(ref.id) for ref in backlog] == [[ERASED]] * 5
    assert Event.objects.get(public_id=sent[1].id).erased_at is None
    check_invariants()
