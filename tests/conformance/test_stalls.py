"""Due work that makes no progress is reported everywhere after 15 minutes. A deliberate wait never is."""

from datetime import timedelta
from unittest.mock import Mock

import pytest
from django.db import OperationalError

from tests.conformance.driving import SECRET, now
from tests.conformance.monitoring import Monitor, scrape
from tests.conformance.simulation import SERVER_ERROR, busy
from tests.support.commands import run
from webhooks_app import endpoints
from webhooks_app.destinations import secret_resolver
from webhooks_app.destinations.broker import refused
from webhooks_app.destinations.kinds import get_broker
from webhooks_app.exceptions import OutOfResources
from webhooks_app.extensions import BodyFormat
from webhooks_app.inbound.processing import claim_events, extend_claims
from webhooks_app.models import (
    Delivery,
    EndpointState,
    Event,
    InboundEvent,
    Job,
    Tenant,
    TopicSubscription,
)
from webhooks_app.ops.alerts import detection
from webhooks_app.ops.doctor import deliveries, flow
from webhooks_app.pipeline.sending import in_flight
from webhooks_app.runtime.ids import new_id
from webhooks_app.topics.base import Record
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.store import store_records
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

broken = set()


def fail_if_broken(name):
    if name in broken:
        raise OSError("confidential")


class Tenancy:
    def partner_of(self, tenant_id):
        return None

    def is_suspended(self, tenant_id, partner_id):
        fail_if_broken("is_suspended")
        return "suspended" in broken

    def retention_days(self, tenant_id):
        fail_if_broken("retention_days")

    def names_of(self, tenant_ids):
        fail_if_broken("names_of")
        return {}


class UnconfiguredTenancy(Tenancy):
    def __init__(self):
        raise OSError("confidential")


class Fragile(BodyFormat):
    name = "fragile"

    def render(self, event, options):
        raise KeyError("confidential")


def resolve(reference):
    fail_if_broken("resolver")
    return SECRET


@pytest.fixture
def monitor(db, product, clock):
    broken.clear()
    secret_resolver.cache.clear()
    product(
        ALERT_EMAILS=["ops@example.com"],
        SECRET_RESOLVER=f"{__name__}.resolve",
        BODY_FORMATS=[f"{__name__}.Fragile"],
    )
    return Monitor()


def break_secret_store(simulation, product):
    endpoints.rotate(simulation.endpoint, secret="${vault://a/b}", overlap_hours=0)
    secret_resolver.cache.clear()
    broken.add("resolver")


def break_format(simulation, product):
    endpoints.update(simulation.endpoint, format="fragile")
    simulation.wait(seconds=1)


def break_suspension_lookup(simulation, product):
    product(TENANCY=f"{__name__}.Tenancy")
    broken.update({"is_suspended", "names_of"})


def break_retention_lookup(simulation, product):
    product(TENANCY=f"{__name__}.Tenancy")
    simulation.act(lambda: endpoints.pause(simulation.endpoint))
    simulation.emit()
    broken.add("retention_days")
    simulation.act(lambda: endpoints.resume(simulation.endpoint))
    return True


def break_tenancy_constructor(simulation, product):
    simulation.limit(seconds=1)
    simulation.emit()
    product(TENANCY=f"{__name__}.UnconfiguredTenancy")
    return True


def remove_outbox(simulation, product):
    simulation.limit(seconds=1)
    simulation.emit()
    Event.objects.update(body=None, outbox_alias="removed")
    simulation.wait(seconds=2)
    return True


def assert_not_reported(monitor, endpoint):
    assert monitor.health(endpoint)["undelivered"]["stalled_since"] is None
    assert monitor.failures("deliveries") == []
    assert scrape()["webhook_stalled{deliveries}"] == 0
    assert not [text for text in monitor.alerts() if "no progress" in text]


def assert_reported(monitor, endpoint, cause):
    health = monitor.health(endpoint)
    assert health["cause"]["fixed_by"] == health["undelivered"]["fixed_by"] == "sender"
    assert health["undelivered"]["reason"] == "stalled"
    (message,) = monitor.failures("deliveries")
    (alert,) = monitor.alerts()
    for text in (message, alert):
        assert endpoint.public_id in text
        assert cause in text
        assert "confidential" not in text
    samples = scrape()
    assert samples["webhook_stalled{deliveries}"] == samples["webhook_endpoints{stalled}"] == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inject", "cause", "ordering"),
    [
        (break_secret_store, "resolver_unavailable", "fifo"),
        (break_format, "internal_error", "none"),
        (break_suspension_lookup, "TENANCY class raised OSError", "none"),
        (break_retention_lookup, "TENANCY class raised OSError", "fifo"),
        (break_tenancy_constructor, "TENANCY class raised OSError", "none"),
        (remove_outbox, "cannot read the payloads", "none"),
        (remove_outbox, "cannot read the payloads", "fifo"),
    ],
)
def test_fault_on_our_side(simulation, monitor, product, inject, cause, ordering):
    endpoint = simulation.subscribe("standard", ordering=ordering, rate_limit={"per_second": 0.01})
    if not inject(simulation, product):
        simulation.emit()
    for _ in range(7):
        simulation.wait(minutes=2)
    assert_not_reported(monitor, endpoint)
    simulation.wait(minutes=2)
    assert_reported(monitor, endpoint, cause)
    assert (simulation.requests, simulation.state.consecutive_failures) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("detail", ["clock_skew", "RequestExpired"])
def test_wrong_clock_is_a_fault_on_our_side(simulation, monitor, product, monkeypatch, detail):
    def reject(place, records, results, budget):
        results.update(dict.fromkeys(range(len(records)), refused("unavailable", detail)))

    url = "sqs://sqs.eu-west-1.amazonaws.com/123456789012/orders"
    product(DESTINATIONS=["sqs"], STATIC_HOSTS={"sqs.eu-west-1.amazonaws.com": ["127.0.0.1"]})
    monkeypatch.setattr(get_broker(url), "send", reject)
    login = {"login": {"username": "AKIAEXAMPLE", "password": "hush"}}
    overrides = {"auto_disable": {"failures": 2, "span": 60}}
    endpoint = simulation.subscribe("standard", overrides, url=url, authentication=login)
    simulation.emit()
    for _ in range(8):
        simulation.wait(minutes=2)
    assert (simulation.state.enabled, simulation.state.consecutive_failures) == (True, 0)
    assert_reported(monitor, endpoint, detail)
    assert "our clock" in monitor.health(endpoint)["cause"]["message"]


@pytest.mark.slow
@pytest.mark.parametrize("has_open_breaker", [False, True])
def test_lasting_fault_of_the_machine_is_reported(simulation, monitor, monkeypatch, has_open_breaker):
    endpoint = simulation.subscribe("strict")
    if has_open_breaker:
        simulation.consumer.always = SERVER_ERROR
        simulation.emit(12)
        simulation.wait(minutes=5)
        assert simulation.breaker != "closed"
    monkeypatch.setattr(in_flight, "send_delivery", Mock(side_effect=OutOfResources))
    simulation.emit()
    for _ in range(12):
        simulation.wait(minutes=2)
    (message,) = monitor.failures("deliveries")
    assert endpoint.public_id in message
    assert "open connections" in message


def test_a_stall_outlasts_one_of_its_two_causes(simulation, monitor, product):
    endpoint = simulation.subscribe("standard")
    break_secret_store(simulation, product)
    simulation.emit()
    break_suspension_lookup(simulation, product)
    simulation.wait(hours=1)
    broken.difference_update({"is_suspended", "names_of"})

    simulation.wait(minutes=1)

    assert_reported(monitor, endpoint, "resolver_unavailable")


@pytest.mark.slow
def test_fault_on_our_side_that_blocks_the_breakers_probes(simulation, monitor, product):
    endpoint = simulation.subscribe("strict")
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(12)
    simulation.wait(minutes=5)
    assert simulation.breaker != "closed"
    break_secret_store(simulation, product)
    for _ in range(12):
        simulation.wait(minutes=2)
    (message,) = monitor.failures("deliveries")
    assert "resolver_unavailable" in message
    assert monitor.health(endpoint)["undelivered"]["fixed_by"] == "sender"


def test_stall_does_not_outlast_its_deliveries(simulation, monitor, product):
    endpoint = simulation.subscribe("standard")
    remove_outbox(simulation, product)
    Delivery.objects.update(expires_at=now())
    simulation.wait(minutes=1)
    simulation.wait(hours=1)
    simulation.limit(seconds=1)
    simulation.emit()
    assert_not_reported(monitor, endpoint)


@pytest.mark.slow
def test_end_of_a_stall_is_reported(simulation, monitor, product):
    endpoint = simulation.subscribe("standard")
    break_secret_store(simulation, product)
    simulation.emit(5)
    simulation.wait(minutes=16)
    assert_reported(monitor, endpoint, "resolver_unavailable")
    doctor = run("webhooks_doctor")
    assert doctor.code == 1
    assert "resolver_unavailable" in doctor.out
    broken.clear()
    secret_resolver.cache.clear()
    simulation.wait(hours=1)
    assert monitor.counts(endpoint) == (0, 0, 0)
    assert monitor.alerts() == ["Deliveries: resolved."]


@pytest.mark.slow
def test_second_stall_is_reported_while_the_first_continues(simulation, monitor, product):
    simulation.subscribe("standard", format="fragile")
    simulation.emit()
    simulation.wait(minutes=10)
    second = simulation.subscribe("standard", format="fragile")
    simulation.emit()
    simulation.wait(minutes=6)
    assert second.public_id not in "".join(monitor.alerts())
    simulation.wait(minutes=16)
    assert second.public_id in "".join(monitor.alerts())
    simulation.wait(hours=1)
    assert monitor.alerts() == []
    simulation.wait(days=1)
    assert second.public_id in "".join(monitor.alerts())


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["no worker", "no due time", "no poll time"])
def test_unknown_cause(simulation, monitor, clock, damage):
    endpoint = simulation.subscribe("standard", ordering="fifo")
    simulation.limit(seconds=1)
    simulation.emit(2)
    if damage == "no due time":
        Delivery.objects.update(due_at=None)
    if damage == "no poll time":
        EndpointState.objects.update(due_at=None, next_at=None)
    clock.advance(minutes=14)
    assert_not_reported(monitor, endpoint)
    clock.advance(minutes=2)
    assert_reported(monitor, endpoint, "unknown reason")


def pause(simulation, product):
    simulation.act(lambda: endpoints.pause(simulation.endpoint))
    return lambda: endpoints.resume(simulation.endpoint)


def suspend_tenant(simulation, product):
    Tenant.objects.update_or_create(id="acme", defaults={"suspended_at": now()})
    return lambda: Tenant.objects.update(suspended_at=None)


def suspend_through_tenancy(simulation, product):
    product(TENANCY=f"{__name__}.Tenancy")
    broken.add("suspended")
    return broken.clear


def hold(simulation, product):
    simulation.consumer.answer(busy(503, "7200"))
    simulation.emit()
    return lambda: endpoints.resume(simulation.endpoint)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "reason"),
    [
        (pause, "paused"),
        (suspend_tenant, "suspended"),
        (suspend_through_tenancy, "suspended"),
        (hold, "held"),
    ],
)
def test_deliberate_wait_and_its_end(simulation, monitor, product, clock, start, reason):
    endpoint = simulation.subscribe("standard")
    end = start(simulation, product)
    simulation.emit(3)
    clock.advance(hours=1)
    assert_not_reported(monitor, endpoint)
    simulation.wait(seconds=10)
    assert monitor.health(endpoint)["undelivered"]["reason"] == reason
    end()
    # The deliveries have been due for an hour, but the workers have had no chance yet.
    clock.advance(minutes=14)
    assert_not_reported(monitor, endpoint)
    clock.advance(minutes=2)
    assert_reported(monitor, endpoint, "unknown reason")


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
def test_slowest_rate_limit(simulation, monitor, product, clock, shared):
    limit = {"per_second": 0.001}
    product(TENANT_RATE_LIMIT=limit if shared else None)
    endpoint = simulation.subscribe("standard", rate_limit=None if shared else limit)
    simulation.emit(4)
    for _ in range(6):
        clock.advance(minutes=8)
        assert_not_reported(monitor, endpoint)
        inline.run()
    assert 0 < simulation.requests < 4
    assert monitor.health(endpoint)["undelivered"]["reason"] == "rate_limited"


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.parametrize("policy", ["standard", "strict"])
def test_failing_receiver_is_not_a_stall(simulation, monitor, policy, ordering):
    endpoint = simulation.subscribe(policy, ordering=ordering)
    simulation.consumer.always = SERVER_ERROR
    for _ in range(4):
        simulation.emit(5)
        simulation.wait(minutes=50)
        assert_not_reported(monitor, endpoint)
    undelivered = monitor.health(endpoint)["undelivered"]
    assert (undelivered["reason"], undelivered["fixed_by"]) == ("failing", "receiver")


def assert_alerted_after_15_minutes(monitor, clock, work, subject, keep_working=lambda: None):
    for minutes, is_reported in ((14, False), (2, True)):
        clock.advance(minutes=minutes)
        keep_working()
        assert any(subject.capitalize() in text for text in monitor.alerts()) == is_reported
    assert monitor.failures(subject)
    assert scrape()[f"webhook_stalled{{{work}}}"] == 1


def test_job_without_progress(monitor, clock):
    Job.objects.create(public_id=new_id("job"), kind=Job.Kind.RECOVER, created_at=now())
    assert_alerted_after_15_minutes(
        monitor, clock, "jobs", "jobs", lambda: Job.objects.update(claimed_until=now())
    )


def test_second_stalled_job_is_reported_while_the_first_continues(monitor, clock):
    for tenant_id in ("acme", "other"):
        job = Job.objects.create(
            public_id=new_id("job"), kind=Job.Kind.RECOVER, tenant_id=tenant_id, created_at=now()
        )
        clock.advance(minutes=16)
        Job.objects.update(claimed_until=now())
        assert job.public_id in "".join(monitor.alerts())


@pytest.mark.parametrize("is_hung", [False, True])
def test_inbound_event_without_progress(monitor, product, clock, is_hung):
    product(INBOUND_SECRETS={"stripe": "whsec_x"})
    InboundEvent.objects.create(provider="stripe", event_id="evt_1", next_at=now())
    running = claim_events(1) if is_hung else []
    assert_alerted_after_15_minutes(
        monitor, clock, "inbound", "inbound webhooks", lambda: extend_claims(running)
    )


def test_inbound_backlog_that_moves_is_not_a_stall(monitor, product, clock):
    product(INBOUND_SECRETS={"stripe": "whsec_x"})
    for number in range(2):
        InboundEvent.objects.create(provider="stripe", event_id=f"evt_{number}", next_at=now())
    clock.advance(hours=1)
    claim_events(1)
    assert monitor.failures("inbound webhooks") == []


def test_unreadable_outbox_does_not_silence_the_alerts(simulation, monitor, monkeypatch):
    def fail(alias):
        raise OperationalError

    endpoint = simulation.subscribe("standard", format="fragile")
    simulation.emit()
    monkeypatch.setattr(flow, "get_oldest_pending_time", fail)
    assert monitor.alerts() == []
    simulation.wait(minutes=16)
    (alert,) = monitor.alerts()
    assert "Outbox default: cannot be read" in alert
    assert endpoint.public_id in alert


@pytest.mark.parametrize("error", [OperationalError, KeyError])
def test_search_for_stalls_that_keeps_failing_is_reported(monitor, clock, monkeypatch, error):
    monkeypatch.setattr(deliveries, "find_stalls", Mock(side_effect=error))
    alerts = []
    for _ in range(4):
        alerts += monitor.alerts()
        clock.advance(minutes=8)
    assert [text for text in alerts if "Deliveries:" in text and error.__name__ in text]


def test_alert_that_cannot_be_described_does_not_silence_the_others(simulation, monitor, monkeypatch):
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR
    stalled = simulation.subscribe("standard", format="fragile")
    simulation.emit(3)
    simulation.wait(minutes=16)
    with monkeypatch.context() as patch:
        patch.setattr(detection, "load_accounts", Mock(side_effect=OperationalError))
        assert stalled.public_id in "".join(monitor.alerts())
    simulation.wait(minutes=16)
    assert "1 endpoint has failed" in "".join(monitor.alerts())


def test_rejected_topic_records(monitor, product, clock, caplog, django_capture_on_commit_callbacks):
    product(TOPIC_SOURCES=["redis"])
    times = dict.fromkeys(("next_at", "created_at", "updated_at"), now())
    TopicSubscription.objects.create(
        public_id=new_id("sub"), url="redis://broker.customer.com/orders", **times
    )
    subscription = claim_subscription("default")
    with django_capture_on_commit_callbacks(execute=True):
        store_records(subscription, [Record("1", b"confidential"), Record("2", b"{")])
    assert "rejected 2 records" in caplog.text
    TopicSubscription.objects.update(next_at=now() + timedelta(days=9))
    alerts = []
    for _ in range(4):
        alerts += monitor.alerts()
        clock.advance(minutes=8)
        run_sweep("default")
    (alert,) = alerts
    assert f"{subscription.public_id}: rejected records: 2 recently" in alert
    clock.advance(days=1)
    assert not [text for text in monitor.alerts() if "rejected" in text]
    subscription.delete()
    assert scrape()["webhook_topic_records_rejected_total"] == 2


def test_alert_of_an_earlier_release_is_sent_once(monitor, product, clock):
    product(QUEUE="poll")
    alerts = []
    for minutes in (0, 16, 25 * 60, 25 * 60):  # No worker runs the periodic sweep.
        clock.advance(minutes=minutes)
        alerts += [text for text in monitor.alerts() if "Periodic sweep" in text]
    assert len(alerts) == 1
