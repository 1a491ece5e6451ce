"""An alert about the installation arrives after 15 minutes, whatever was reported before."""

from datetime import timedelta

import pytest
from django.db import OperationalError
from django.db.models import Value
from django.db.models.functions import Concat, Substr

from tests.conformance.driving import now
from tests.conformance.monitoring import Monitor
from tests.conformance.simulation import SERVER_ERROR
from tests.support.actions.builders import make_endpoint, make_event
from webhooks_app import emit
from webhooks_app.inbound.processing import claim_events
from webhooks_app.models import Event, InboundEvent, Job, OutboxEntry, RefusedRecord, TopicSubscription
from webhooks_app.ops.doctor import flow
from webhooks_app.runtime.ids import new_id
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep


@pytest.fixture
def monitor(db, product, clock):
    product(ALERT_EMAILS=["ops@example.com"], INBOUND_SECRETS={"stripe": "whsec_x"}, TOPIC_SOURCES=["redis"])
    return Monitor()


@pytest.fixture
def watch(monitor, clock):
    """Return a function that lets minutes pass, and returns the alert of each minute that has one."""

    def run(minutes, *, sweeps=True, delivers=False):
        alerts = {}
        for minute in range(1, minutes + 1):
            clock.advance(minutes=1)
            if sweeps:
                run_sweep("default")
            if delivers:
                inline.run()
            Job.objects.update(claimed_until=now())
            InboundEvent.objects.update(next_at=now() + timedelta(minutes=1))
            if texts := monitor.alerts():
                (alerts[minute],) = texts
        return alerts

    return run


def block_outbox(tenant, **columns):
    event_id = emit("order.paid", {}, tenant=tenant).id
    OutboxEntry.objects.filter(event_id=event_id).update(recorded_at=now(), **columns)


def quarantine_event(tenant):
    block_outbox(tenant, set_aside_at=now())


def stall_job(tenant):
    Job.objects.create(public_id=new_id("job"), kind=Job.Kind.RECOVER, tenant_id=tenant, created_at=now())


def fail_broadcast(tenant):
    Job.objects.create(
        public_id=new_id("job"), kind=Job.Kind.BROADCAST, state="failed", created_at=now(), finished_at=now()
    )


def hang_handler(tenant):
    InboundEvent.objects.create(provider="stripe", event_id=tenant, next_at=now())
    assert claim_events(1)


def break_subscription(tenant):
    times = dict.fromkeys(("next_at", "created_at", "updated_at"), now())
    url = f"redis://broker.customer.com/{tenant}"
    TopicSubscription.objects.create(public_id=new_id("sub"), url=url, error="connect", **times)


def lose_master_key(tenant):
    secrets = make_endpoint(tenant_id=tenant).secrets
    secrets.update(sealed=Concat(Value(f"whs1.{'0' * 16}"), Substr("sealed", 22)))


def reject_record(tenant):
    subscription = TopicSubscription.objects.create(
        public_id=new_id("sub"),
        url=f"redis://broker.customer.com/{tenant}",
        next_at=now() + timedelta(days=1),
        created_at=now(),
        updated_at=now(),
    )
    RefusedRecord.objects.create(subscription=subscription, size=0, refused_at=now())


FAULTS = [
    block_outbox,
    quarantine_event,
    stall_job,
    fail_broadcast,
    hang_handler,
    break_subscription,
    lose_master_key,
    reject_record,
]
# A problem without a recorded start is timed from the first check that sees it.
ON_TIME = ([15], [16])


@pytest.mark.slow
@pytest.mark.parametrize("cause_fault", FAULTS)
def test_second_problem_of_a_kind_gets_its_own_alert(watch, cause_fault):
    cause_fault("first")
    first = watch(20)
    cause_fault("second")
    second = watch(35)
    assert list(first) in ON_TIME
    assert list(second) in ON_TIME
    assert list(first.values()) != list(second.values())


@pytest.mark.slow
def test_alert_about_a_receiver_neither_delays_it_nor_is_delayed_by_it(simulation, watch):
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR
    stall_job("first")
    watch(2)
    simulation.emit(3)
    watch(2, delivers=True)
    fail_broadcast("second")
    alerts = watch(16, delivers=True)
    assert list(alerts) in ([11, 13, 15], [11, 14, 15])
    assert [text.split()[0] for text in alerts.values()] == ["Jobs:", "acme's", "Broadcasts:"]


@pytest.mark.slow
@pytest.mark.parametrize("cause_fault", [stall_job, quarantine_event])
def test_spreading_problem_is_reported_again_but_not_every_minute(watch, cause_fault):
    count = 0
    for minute in range(40):
        cause_fault(f"tenant-{minute}")
        count += len(watch(1))
    assert 2 <= count <= 6


@pytest.mark.slow
def test_brief_interruptions_do_not_add_up(watch, product):
    product(QUEUE="poll")
    for _ in range(4):
        assert watch(4) == {}
        assert watch(2, sweeps=False) == {}


@pytest.mark.slow
def test_sweep_that_stops_again_gets_another_alert(watch, product):
    product(QUEUE="poll")
    assert list(watch(20, sweeps=False)) == [16]
    assert watch(5) == {}
    assert list(watch(20, sweeps=False)) in ([16], [17])


@pytest.mark.slow
def test_unreadable_outbox_is_not_hidden_behind_a_stuck_tenant(watch, monkeypatch):
    def fail(alias):
        raise OperationalError

    block_outbox("first")
    assert len(watch(20)) == 1
    monkeypatch.setattr(flow, "get_oldest_pending_time", fail)
    alerts = watch(35)
    assert list(alerts) in ON_TIME
    assert "cannot be read" in str(alerts)


def test_hanging_handler_is_reported_with_the_events_that_wait_for_it(monitor, clock):
    hang_handler("first")
    InboundEvent.objects.create(provider="stripe", event_id="second", next_at=now())
    clock.advance(minutes=16)
    InboundEvent.objects.filter(event_id="first").update(next_at=now() + timedelta(minutes=1))
    (text,) = monitor.alerts()
    assert "no handler is being started" in text
    assert "has been running for 16 min" in text


@pytest.mark.slow
def test_broadcasts_that_fail_together_are_counted(watch):
    fail_broadcast("first")
    fail_broadcast("second")
    (text,) = watch(20).values()
    assert "other failed broadcasts: 1" in text


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["outbox", "operational"])
def test_backlog_that_moves_is_reported_once(watch, kind):
    """Workers process one event each minute, but stay 20 minutes behind."""
    count = 0
    for minute in range(60):
        if kind == "outbox":
            block_outbox(f"tenant-{minute % 3}")
            OutboxEntry.objects.filter(recorded_at__lte=now() - timedelta(minutes=20)).delete()
        else:
            event = make_event(fanned_out_at=None)
            Event.objects.filter(pk=event.pk).update(outbox_id=None, outbox_alias=None, recorded_at=now())
            Event.objects.filter(recorded_at__lte=now() - timedelta(minutes=20)).delete()
        texts = watch(1)
        count += len(texts)
    # The tenants fell behind in consecutive minutes, so one update reports the later ones.
    assert count == (2 if kind == "outbox" else 1)


@pytest.mark.slow
def test_brief_cases_do_not_repeat_the_alert_about_a_lasting_one(watch):
    break_subscription("lasting")
    assert len(watch(20)) == 1
    for number in range(12):
        break_subscription(f"brief-{number}")
        assert watch(3) == {}
        TopicSubscription.objects.filter(url__contains="brief").delete()
