"""An outage of the sender's network is reported to the operator, and is never held against a customer."""

import socket
from datetime import timedelta

import pytest
from django.core import mail
from django.utils import timezone

from tests.support.net.fixtures import authority, serve
from tests.support.net.relaying import relay
from tests.support.net.servers import answers
from tests.support.net.servers import reply as http_reply
from tests.support.ops.outages import SETTINGS, Operation
from tests.support.ops.prometheus import Prometheus
from tests.support.pipeline.driving import committed, in_threads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wait
from tests.support.pipeline.receiver import OK, TIMEOUT, reply
from tests.support.plugins.servers import requires
from webhooks_app import endpoints as public
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, EndpointState, Event
from webhooks_app.net import proxy as proxies
from webhooks_app.notifications import thread
from webhooks_app.ops import outages
from webhooks_app.ops.overview import build_overview
from webhooks_app.ops.undelivered.account import load_account
from webhooks_app.pipeline.record import outcomes

__all__ = ["authority", "clock", "receiver", "serve", "wait"]

pytestmark = [pytest.mark.django_db, pytest.mark.slow]

DNS = AttemptResult(error="dns", detail="temporary")
REFUSED = AttemptResult(error="connect", detail="refused")
FAULTS = {
    "failing DNS": DNS,
    "refused connections": REFUSED,
    "dropped packets": AttemptResult(error="connect", detail="connect_timeout", duration_ms=5_000),
    "dropped packets on open connections": TIMEOUT,
    "an unreachable token server": AttemptResult(error="token_unavailable", detail="dns"),
}
HOUR = 60
HOSTS = ("a.customer.com", "b.customer.com", "c.customer.com")


def disable_after(failures, minutes, **rule):
    """Return the options of an endpoint that retries nothing, so that each event is one failure."""
    auto_disable = {"failures": failures, "span": minutes * 60, **rule}
    return {"policy_overrides": {"auto_disable": auto_disable, "waits": []}}


@pytest.fixture
def operation(network, wait, monkeypatch):
    network(**SETTINGS)
    return Operation(wait, monkeypatch)


@pytest.fixture
def respond(receiver):
    def set_response(endpoints, response):
        for endpoint in endpoints:
            receiver.always(endpoint, response)

    return set_response


@pytest.fixture
def customers(operation, receiver):
    """The smallest installation. Half an hour of failures would disable each endpoint."""
    return operation.add_working(3, policy_overrides={"auto_disable": {"failures": 3, "span": 1800}})


def check_outage(operation, busy, end):
    """Let an outage last for an hour, call `end()`, and check everything that anybody is told."""
    operation.run(HOUR, step=20, busy=busy)
    assert operation.is_reported()
    [alert] = operation.alerts
    assert alert.subject.startswith("Network: 3 of 3 endpoints, of 3 customers, have stopped responding")
    assert "receiver must" not in alert.body
    end()
    operation.run(1, busy=busy[:1])
    assert not operation.is_reported()
    operation.run(40, step=20)
    assert [alert.subject for alert in operation.alerts[1:]] == ["Network: resolved."]
    assert (operation.emailed, operation.disabled_ids) == ([], set())
    return alert


@pytest.mark.parametrize("fault", FAULTS)
def test_outage_is_reported_to_the_operator_only(operation, customers, respond, fault):
    respond(customers, FAULTS[fault])
    alert = check_outage(operation, customers, lambda: respond(customers, OK))
    assert f"({FAULTS[fault].error}: 3)" in alert.body
    assert set(Attempt.objects.values_list("error", flat=True)) == {"", FAULTS[fault].error}


@pytest.mark.parametrize("fault", [DNS, REFUSED, TIMEOUT], ids=lambda fault: fault.error)
def test_outage_while_a_platform_endpoint_works(operation, respond, receiver, fault):
    internal = EndpointFactory(tenant_id=None)
    customers = operation.add_working(3)
    respond(customers, fault)
    check_outage(operation, customers, lambda: respond(customers, OK))
    assert len(receiver.to(internal)) >= 12


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        ("502 Bad Gateway", "connect"),
        ("407 Login Required", "proxy unavailable"),
        (None, "proxy unavailable"),
    ],
)
def test_failing_proxy(operation, network, serve, authority, status, cause, request):
    """A proxy that is down or rejects the login causes no attempts, unlike one that cannot connect."""
    proxies.get_proxy.cache_clear()
    request.addfinalizer(proxies.get_proxy.cache_clear)
    response = http_reply("200 OK", b"ok", "Connection: close")
    server = serve(answers(response), context=authority.context(*HOSTS))
    working = f"http://127.0.0.1:{serve(relay).port}"
    network(PROXY_URL=working, EXTRA_PORTS=[server.port], CA_BUNDLE=str(authority.bundle))
    customers = [EndpointFactory(url=f"https://{host}:{server.port}/") for host in HOSTS]
    operation.run(1, busy=customers)
    assert len(server.requests) == 3
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = serve(answers(http_reply(status))).port if status else closed.getsockname()[1]
        network(PROXY_URL=f"http://127.0.0.1:{port}")
        alert = check_outage(operation, customers, lambda: network(PROXY_URL=working))
    assert f"({cause}: 3)" in alert.body
    assert "Deliveries:" not in alert.body


def test_owners_are_not_blamed_for_the_events_that_an_outage_has_lost(operation, respond):
    customers = operation.add_working(3, policy_overrides={"waits": []})
    respond(customers, DNS)
    operation.run(HOUR, step=20, busy=customers)
    respond(customers, OK)
    operation.run(40, step=20, busy=customers)
    assert operation.emailed == []
    respond(customers[:1], reply(500))
    operation.run(1, busy=customers)
    [email] = [message for message in mail.outbox if message not in operation.alerts]
    assert "Missed events: 4" in email.body
    assert "Cause:" not in email.body


def test_one_customer_with_many_dead_endpoints(operation, respond):
    operation.add_working(3)
    dead = operation.add_working(6, tenant_id="acme", **disable_after(3, 30))
    respond(dead, DNS)
    operation.run(HOUR, step=20, busy=dead)
    assert not operation.is_reported()
    assert set(operation.emailed) == {"acme"}
    assert operation.disabled_ids == {endpoint.pk for endpoint in dead}


def test_quiet_night_in_which_only_long_dead_endpoints_are_retried(operation, respond):
    healthy = operation.add_working()
    dead = operation.add_working(3, **disable_after(4, 4 * HOUR))
    respond(dead, REFUSED)
    operation.run(HOUR, step=30, busy=healthy + dead)
    for _ in range(2):
        operation.run(2 * HOUR, step=2 * HOUR, busy=dead)
        assert not operation.is_reported()
    assert operation.disabled_ids == {endpoint.pk for endpoint in dead}

    for endpoint in dead:  # Enabling them does not make them previously working hosts.
        public.update(endpoint.public_id, enabled=True)
    operation.run(40, step=20, busy=dead)
    assert not operation.is_reported()
    assert not any("Network" in alert.body for alert in operation.alerts)


@pytest.mark.parametrize("response", [OK, reply(500)], ids=["200", "500"])
def test_outage_of_a_hosting_provider_while_other_customers_respond(operation, respond, response):
    other = operation.add_working()
    hosted = operation.add_working(5, **disable_after(3, 30))
    respond(hosted, REFUSED)
    respond(other, response)
    for _ in range(3):
        operation.run(15, step=15, busy=other + hosted)
        assert not operation.is_reported()
    assert set(operation.emailed) >= {endpoint.tenant_id for endpoint in hosted}
    assert operation.disabled_ids == {endpoint.pk for endpoint in hosted}


def test_error_response_is_remembered_after_a_timeout(operation, customers, respond):
    unstable = operation.add_working()
    respond(customers, REFUSED)
    respond(unstable, reply(500))
    operation.run(20, step=10, busy=customers + unstable)
    respond(unstable, TIMEOUT)
    operation.run(20, step=10, busy=customers + unstable)
    assert not operation.is_reported()


@pytest.mark.parametrize(
    ("count", "values"),
    [(2, {}), (4, {"url": "https://hooks.example/in"}), (4, {"environment": "test"})],
    ids=["two customers", "one shared host", "test endpoints"],
)
def test_too_little_evidence(operation, respond, count, values):
    endpoints = EndpointFactory.create_batch(count, **values)
    environment = values.get("environment", "live")
    for response in (OK, DNS, DNS):
        respond(endpoints, response)
        for endpoint in endpoints:
            emit_for(endpoint, environment=environment)
        operation.run(10, step=10)
    assert EndpointState.objects.filter(last_error="dns").count() == count
    assert not operation.is_reported()


def test_endpoints_that_never_worked(operation, respond):
    operation.add_working()
    mistyped = EndpointFactory.create_batch(4)
    respond(mistyped, DNS)
    operation.run(40, step=20, busy=mistyped)
    assert not operation.is_reported()
    assert len(operation.emailed) == 4


def test_open_connection_that_outlasts_the_start(operation, customers, respond):
    respond(customers[1:], DNS)
    operation.run(3, busy=customers)
    respond(customers, DNS)
    operation.run(20, step=10, busy=customers)
    assert operation.is_reported()
    assert "3 of 3" in build_overview().findings[0].message


@pytest.mark.parametrize("quiet_minutes", [1, 10])
def test_network_that_returns_for_one_request(operation, customers, respond, quiet_minutes):
    """The other customers stopped responding long before that response, but had no request since."""
    respond(customers, DNS)
    operation.run(HOUR, step=20, busy=customers)
    for _ in range(2):
        respond(customers[:1], OK)
        operation.run(1, busy=customers[:1])
        respond(customers, DNS)
        operation.run(quiet_minutes, step=quiet_minutes)
        operation.run(1, busy=customers)
        operation.run(HOUR, step=20, busy=customers)
        assert "3 of 3 endpoints" in operation.read_doctor()
    respond(customers, OK)
    operation.run(20, step=10, busy=customers)
    assert (operation.emailed, operation.disabled_ids) == ([], set())


def test_outage_of_a_hosting_provider_while_another_customer_rarely_gets_events(operation, respond):
    """The first gap between its responses cannot be told from an outage, but the later ones can."""
    other = operation.add_working()
    hosted = operation.add_working(3, **disable_after(3, 30))
    late = operation.add_working(3)
    respond(hosted + late, REFUSED)
    operation.run(8, step=4, busy=hosted)
    for endpoint in late:
        operation.run(1, busy=other)
        operation.run(20, step=10, busy=[*hosted, endpoint])
        assert not operation.is_reported()
    assert operation.disabled_ids == {endpoint.pk for endpoint in hosted}


def test_pages_do_not_blame_the_customer(operation, customers, respond):
    def read_cause():
        endpoint = public.get(customers[0].public_id)
        return load_account(endpoint, timezone.now()).diagnose("Your")

    respond(customers, DNS)
    operation.run(20, step=10, busy=customers)
    emit_for(customers[0])
    operation.wait(seconds=10)  # This failure is later than the last look for an outage.
    assert (read_cause().code, read_cause().fixed_by) == ("network", "sender")
    respond(customers[1:], OK)
    operation.run(4, step=4, busy=customers[1:])
    assert read_cause().code == "network"
    operation.run(1, busy=customers)
    assert read_cause().fixed_by == "receiver"


def test_brief_outage_is_neither_reported_nor_blamed_on_customers(operation, respond):
    """Without retries, the endpoints would count as failing until their next event."""
    customers = operation.add_working(3, **disable_after(3, 1))
    respond(customers, DNS)
    operation.run(4, busy=customers)
    assert not operation.is_reported()
    respond(customers, OK)
    operation.run(1, busy=customers[:1])
    operation.run(30, step=10)
    assert (operation.emailed, operation.disabled_ids) == ([], set())
    [alert] = operation.alerts  # The events must still be recovered.
    assert alert.body.count("4 events could not be delivered") == 3
    assert alert.body.count("Our own network was down.") == 3
    assert "receiver must" not in alert.body


def test_nothing_is_disabled_before_the_outage_is_recorded(operation, respond, monkeypatch):
    customers = operation.add_working(3, **disable_after(2, 1))
    monkeypatch.setattr(thread, "track_outage", lambda: None)
    respond(customers, DNS)
    operation.run(40, step=10, busy=customers)
    assert (operation.emailed, operation.disabled_ids) == ([], set())


def end_outage(operation, customers, respond, others):
    """Let an outage of all these endpoints last for five hours, and end."""
    respond(customers + others, DNS)
    operation.run(1, busy=customers + others)
    operation.run(4 * HOUR, step=HOUR, busy=customers + others)
    respond(customers, OK)
    operation.run(HOUR, step=HOUR, busy=customers)


@pytest.mark.parametrize(
    ("rule", "earlier_steps", "later_steps", "response"),
    [
        # Each step takes ten minutes, and adds one failure.
        pytest.param(disable_after(5, 1), 0, 5, REFUSED, id="failures"),
        pytest.param(disable_after(5, 1), 3, 2, reply(500), id="failures, already failing"),
        pytest.param(disable_after(2, 45), 0, 6, reply(500), id="time"),
        pytest.param(disable_after(2, 45), 3, 3, REFUSED, id="time, already failing"),
        pytest.param(disable_after(2, 45, start_within=7200, start_span=900), 3, 3, REFUSED, id="start span"),
    ],
)
def test_period_does_not_count_toward_disabling(
    operation, customers, respond, rule, earlier_steps, later_steps, response
):
    broken = operation.add_working(**rule)
    respond(broken, response)
    operation.run(10 * earlier_steps, step=10, busy=customers[:1] + broken)
    end_outage(operation, customers, respond, broken)
    respond(broken, response)
    operation.run(10 * (later_steps - 1), step=10, busy=customers[:1] + broken)
    assert not operation.disabled_ids
    operation.run(10, step=10, busy=customers[:1] + broken)
    assert operation.disabled_ids == {broken[0].pk}


def test_period_is_removed_from_the_failures_by_request(operation, customers, respond):
    broken = operation.add_working(
        batch={"max_events": 10, "max_seconds": 0}, policy_overrides={"waits": [40_000]}
    )
    respond(broken, reply(500))
    operation.run(30, step=10, busy=customers[:1] + broken)
    respond(customers + broken, DNS)
    operation.run(1, busy=customers)
    emit_for(broken[0], 9)
    end_outage(operation, customers, respond, broken)
    assert Attempt.objects.filter(error="dns", batch_size__gt=8).exists()
    assert EndpointState.objects.get(pk=broken[0].pk).consecutive_failures == 3


def test_failure_right_after_the_end_disables_nothing(operation, customers, respond):
    """The first response is an error. Later, a request from the time of the outage times out."""
    respond(customers, DNS)
    operation.run(HOUR, step=20, busy=customers)
    respond(customers[:1], reply(500))
    operation.run(1, busy=customers[:1])
    assert not operation.is_reported()
    respond(customers[1:], TIMEOUT)
    operation.run(1, busy=customers[1:])
    respond(customers, OK)
    operation.run(30, step=5)
    assert (operation.emailed, operation.disabled_ids) == ([], set())


@pytest.mark.parametrize(("earlier_minutes", "later_minutes"), [(0, 20), (10, 10)])
def test_period_does_not_count_toward_emails(operation, customers, respond, earlier_minutes, later_minutes):
    """The email is due 15 minutes after the first failure, which ends a step."""
    broken = operation.add_working(tenant_id="acme", **disable_after(4, 2 * HOUR, warnings=[0.5]))
    respond(broken, reply(500))
    operation.run(earlier_minutes, step=5, busy=customers[:1] + broken)
    end_outage(operation, customers, respond, broken)
    respond(broken, reply(500))
    operation.run(later_minutes - 5, step=5, busy=customers[:1] + broken)
    assert not operation.emailed
    operation.run(5, step=5, busy=customers[:1] + broken)
    assert operation.emailed == ["acme"]
    assert "500 Internal Server Error" in mail.outbox[-1].body
    warnings = Event.objects.filter(type="webhook.warning")
    assert not warnings.exists()

    operation.run(45, step=45, busy=customers[:1] + broken)
    assert operation.emailed == ["acme", "acme"]
    assert warnings.count() == 1


def test_no_email_describes_a_failure_of_the_outage(operation, customers, respond):
    """The endpoint failed once before the outage, and has had no request since it ended."""
    quiet = operation.add_working(**disable_after(100, HOUR))
    respond(quiet, reply(500))
    operation.run(1, busy=quiet)
    operation.run(6, step=6, busy=customers)
    end_outage(operation, customers, respond, quiet)
    operation.run(HOUR, step=30)
    assert not operation.emailed


def test_outage_while_a_consumer_keeps_acknowledging(operation, customers, respond, network):
    network(PULL_ENDPOINTS=True)
    pull = public.create_pull(["order.*"], tenant="acme").endpoint
    respond(customers, DNS)
    for _ in range(3):
        operation.run(20, step=20, busy=[*customers, pull])
        [message] = public.pull(pull)
        assert public.ack(pull, [message.id])
    operation.run(1)
    assert operation.is_reported()
    assert (operation.emailed, operation.disabled_ids) == ([], set())


def test_period_does_not_count_as_time_without_polls(operation, customers, respond, network):
    network(PULL_ENDPOINTS=True, PULL_IDLE_MINUTES=HOUR)
    public.create_pull(["order.*"], tenant="acme")
    end_outage(operation, customers, respond, [])
    operation.run(50, step=50)
    assert not operation.emailed
    operation.run(10, step=10)
    assert operation.emailed == ["acme"]


def test_outage_outlasts_stopped_workers(operation, customers, respond, clock):
    respond(customers, DNS)
    operation.run(20, step=10, busy=customers)
    clock.advance(days=1)
    respond(customers[:1], OK)
    operation.run(2, busy=customers)
    assert not operation.is_reported()
    assert (operation.emailed, operation.disabled_ids) == ([], set())


def test_attempts_and_schedules_are_unchanged(operation, respond, monkeypatch, receiver):
    """The same outage is run with and without being recognized."""

    def list_attempts():
        endpoints = [
            endpoint
            for policy in ("standard", "exponential", "quick")
            for endpoint in operation.add_working(policy=policy, policy_overrides={"jitter": 0})
        ]
        respond(endpoints, DNS)
        operation.run(30, step=10, busy=endpoints)
        respond(endpoints, OK)
        operation.run(30, step=10)
        return [
            sorted(
                (row.number, row.error, round((row.next_attempt_at - row.created_at).total_seconds()))
                for row in endpoint.attempts.exclude(next_attempt_at=None)
            )
            for endpoint in endpoints
        ]

    recognized = list_attempts()
    assert "Network" in operation.alerts[0].subject
    monkeypatch.setattr(thread, "track_outage", lambda: None)
    monkeypatch.setattr(outcomes.OutageCheck, "excuses", lambda *_: False)
    assert list_attempts() == recognized


@pytest.fixture
def unsettled(operation, customers, respond, monkeypatch):
    """Endpoints that failed twice before an outage, which has ended without a worker noticing."""
    broken = operation.add_working(5, **disable_after(100, 24 * HOUR))
    respond(broken, reply(500))
    operation.run(20, step=10, busy=customers[:1] + broken)
    before = {state.pk: state.failing_from for state in EndpointState.objects.exclude(failing_from=None)}
    with monkeypatch.context() as patch:
        patch.setattr(outages, "_settle_batch", lambda: False)
        end_outage(operation, customers, respond, broken)
    monkeypatch.setattr(outages, "BATCH_SIZE", 2)
    return before


def assert_settled_once(before):
    for state in EndpointState.objects.filter(pk__in=before):
        assert state.consecutive_failures == 2
        assert abs(state.failing_from - before[state.pk] - timedelta(hours=5)) < timedelta(minutes=1)


def test_crash_while_the_period_is_removed(unsettled, monkeypatch):
    lock_states = outages.lock_states

    def fail_second_batch(tx, endpoint_ids):
        if min(endpoint_ids) != min(unsettled):
            raise RuntimeError
        return lock_states(tx, endpoint_ids)

    monkeypatch.setattr(outages, "lock_states", fail_second_batch)
    with pytest.raises(RuntimeError):
        thread.send_notifications()
    monkeypatch.setattr(outages, "lock_states", lock_states)
    for _ in range(2):
        thread.send_notifications()
    assert_settled_once(unsettled)


@pytest.mark.pg
@committed
def test_several_workers_remove_the_period_once(unsettled):
    in_threads(*[lambda: outages.track_outage()] * 3)
    assert_settled_once(unsettled)


@requires("prometheus")
@pytest.mark.parametrize(("dead_count", "fired"), [(3, ["WebhookNetworkDown"]), (2, [])])
def test_prometheus_rule(operation, respond, tmp_path, dead_count, fired):
    customers = operation.add_working(3)
    respond(customers[:dead_count], DNS)
    prometheus = Prometheus(tmp_path, 4)
    for step in range(5):
        operation.run(4, step=4, busy=[] if step else customers)
        prometheus.scrape()
    prometheus.assert_fired(fired)


def test_first_alert_about_many_receivers_gives_the_total(operation, respond):
    operation.add_working(2)
    failing = operation.add_working(13)
    respond(failing, reply(500))
    operation.run(1, busy=failing)
    operation.run(HOUR, step=15)
    operation.run(10, step=10)
    [alert] = operation.alerts
    assert alert.subject == "13 of 15 endpoints are failing."
    assert alert.body.count("The receiver must fix this") == 10
    assert "New problems that this message does not describe: 3." in alert.body

    respond(failing, OK)
    operation.run(1, busy=failing)
    operation.run(HOUR, step=20)
    [_, alert] = operation.alerts
    assert alert.subject == "0 of 15 endpoints are failing."
    assert "Ended problems that this message does not describe: 3." in alert.body


def test_total_includes_receivers_whose_alerts_are_not_due_yet(operation, respond):
    first, *later = operation.add_working(12)
    respond([first, *later], reply(500))
    operation.run(10, step=5, busy=[first])
    operation.run(10, step=10, busy=later)
    [alert] = operation.alerts
    assert "12 of 12 endpoints are failing." in alert.body
