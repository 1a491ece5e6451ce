"""An alert about the installation arrives after 15 minutes, whatever was reported before."""

from datetime import timedelta

import pytest

from tests.conformance.driving import now
from tests.conformance.monitoring import Monitor
from tests.conformance.simulation import SERVER_ERROR
from webhooks_app import emit
from webhooks_app.ids import new_id
from webhooks_app.inbound.processing import claim_events
from webhooks_app.models import InboundEvent, Job, OutboxEntry, TopicSubscription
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
    assert claim_events("default", 1)


def break_subscription(tenant):
    times = dict.fromkeys(("next_at", "created_at", "updated_at"), now())
    url = f"redis://broker.customer.com/{tenant}"
    TopicSubscription.objects.create(public_id=new_id("sub"), url=url, error="connect", **times)


FAULTS = [block_outbox, quarantine_event, stall_job, fail_broadcast, hang_handler, break_subscription]
# A problem without a recorded start is timed from the first check that sees it.
ON_TIME = ([15], [16])


@pytest.mark.parametrize("cause_fault", FAULTS)
def test_second_problem_of_a_kind_gets_its_own_alert(watch, cause_fault):
    cause_fault("first")
    first = watch(20)
    cause_fault("second")
    second = watch(35)
    assert list(first) in ON_TIME
    assert list(second) in ON_TIME
    assert list(first.values()) != list(second.values())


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


@pytest.mark.parametrize("cause_fault", [stall_job, quarantine_event])
def test_spreading_problem_is_reported_again_but_not_every_minute(watch, cause_fault):
    count = 0
    for minute in range(40):
        cause_fault(f"tenant-{minute}")
        count += len(watch(1))
    assert 2 <= count <= 6


def test_brief_interruptions_do_not_add_up(watch, product):
    product(QUEUE="poll")
    for _ in range(4):
        assert watch(4) == {}
        assert watch(2, sweeps=False) == {}
