"""For each reason for waiting, everything that reports on the installation agrees with the workers."""

import re
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from django.core import mail
from django.test import Client
from django.urls import reverse

from tests.conformance.driving import now
from tests.conformance.monitoring import Monitor, scrape
from tests.conformance.simulation import OK, SERVER_ERROR, busy
from tests.support.ops.prometheus import Prometheus
from tests.support.plugins.servers import requires
from tests.week import host
from webhooks_app import endpoints, pause_sending, resume_sending
from webhooks_app.destinations.kinds import get_batch_limits
from webhooks_app.destinations.memory import Memory
from webhooks_app.models import Delivery, Endpoint, Partner, Tenant
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops import holds, metrics
from webhooks_app.ops.doctor.deliveries import check_deliveries
from webhooks_app.ops.heartbeat import find_outages
from webhooks_app.ops.overview import build_overview
from webhooks_app.pages.deliveries import build_status_filter
from webhooks_app.worker.sweep import run_sweep

STEP_MINUTES = 3
STEPS = 10
SLOW = {"per_second": 0.001}
HELD_MESSAGES = {
    "paused": "The endpoint is paused.",
    "suspended": "The customer is suspended.",
    "sending_paused": "We have paused sending, so events are delayed on our side.",
    "breaker": "Deliveries are on hold after repeated failures.",
    "retry_after": "The receiving server asked for a pause until",
}


class Bucket(Memory):
    kind = "bucket"
    ports = {"bucket": 1}
    plain = ("bucket",)
    options = ("every",)
    every = 60


@pytest.fixture
def monitor(db, product, clock):
    product(
        ALERT_EMAILS=["ops@example.com"],
        ACTOR_RESOLVER=host.SETTINGS["ACTOR_RESOLVER"],
        DESTINATIONS=[f"{__name__}.Bucket"],
        DEV_RECEIVERS=True,
        PULL_ENDPOINTS=True,
    )
    get_batch_limits.cache_clear()
    yield Monitor()
    get_batch_limits.cache_clear()
    host.troubles.clear()


# Each function creates an endpoint whose deliveries wait, and returns a function that ends the wait.


def disable(simulation, product):
    endpoint = simulation.subscribe("standard")
    endpoints.update(endpoint, enabled=False)
    return lambda: endpoints.update(endpoint, enabled=True)


def pause(simulation, product):
    endpoint = simulation.subscribe("standard")
    endpoints.pause(endpoint)
    return lambda: endpoints.resume(endpoint)


def suspend_tenant(simulation, product):
    simulation.subscribe("standard")
    Tenant.objects.update_or_create(id="acme", defaults={"suspended_at": now()})
    return lambda: Tenant.objects.update(suspended_at=None)


def suspend_partner(simulation, product):
    simulation.subscribe("standard")
    partner = Partner.objects.create(id="reseller", suspended_at=now())
    Tenant.objects.update_or_create(id="acme", defaults={"partner": partner})
    return lambda: Partner.objects.update(suspended_at=None)


def suspend_through_tenancy(simulation, product):
    product(TENANCY=host.SETTINGS["TENANCY"])
    simulation.subscribe("standard")
    host.troubles.add((host.Kind.SUSPENSION, "acme"))
    return host.troubles.clear


def pause_all(simulation, product):
    simulation.subscribe("standard")
    pause_sending()
    return resume_sending


def open_breaker(simulation, product):
    endpoint = simulation.subscribe("strict")
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(12)

    def repair():
        simulation.consumer.always = OK
        endpoints.resume(endpoint)

    return repair


def ask_for_delay(simulation, product):
    endpoint = simulation.subscribe("standard")
    simulation.consumer.answer(busy(503, "7200"))
    simulation.emit()
    return lambda: endpoints.resume(endpoint)


def leave_to_consumer(simulation, product):
    simulation.endpoint = endpoints.create_pull(["*"], tenant="acme").endpoint

    def consume():
        while messages := endpoints.pull(simulation.endpoint):
            endpoints.ack(simulation.endpoint, [message.id for message in messages])

    return consume


def stop_consumer(simulation, product):
    product(PULL_IDLE_MINUTES=10)
    return leave_to_consumer(simulation, product)


def limit_endpoint(simulation, product):
    endpoint = simulation.subscribe("standard", rate_limit=SLOW)
    return lambda: endpoints.update(endpoint, rate_limit=None)


def limit_unproven(simulation, product):
    product(UNPROVEN_RATE_LIMIT=SLOW)
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR

    def repair():
        simulation.consumer.always = OK
        product(UNPROVEN_RATE_LIMIT=None)

    return repair


def buffer(simulation, product):
    simulation.subscribe("standard", url="bucket://localhost/orders?every=400")
    return lambda: None


def fail_first_of_group(simulation, product):
    simulation.subscribe("standard", ordering="fifo")
    simulation.consumer.always = SERVER_ERROR
    return lambda: setattr(simulation.consumer, "always", OK)


def debounce(simulation, product):
    endpoint = simulation.subscribe("standard")
    endpoints.update(endpoint, debounce={"quiet_seconds": 600, "max_seconds": 3600})
    return lambda: None


@dataclass(frozen=True)
class Wait:
    """What the API and the pages report for a wait, and which Prometheus alerts about the receiver fire."""

    start: Callable
    holds: tuple[str, ...]
    reason: str | None
    status: str
    fired: tuple[str, ...] = ()


WAITS = [
    Wait(disable, ("disabled",), "disabled", "Disabled"),
    Wait(pause, ("paused",), "paused", "Paused"),
    Wait(suspend_tenant, ("suspended",), "suspended", "Suspended"),
    Wait(suspend_partner, ("suspended",), "suspended", "Suspended"),
    Wait(suspend_through_tenancy, ("suspended",), "suspended", "Suspended"),
    Wait(pause_all, ("sending_paused",), "stalled", "Delayed", ("WebhookSendingPaused",)),
    Wait(open_breaker, ("breaker",), "failing", "Failing", ("WebhookFailing",)),
    Wait(ask_for_delay, ("retry_after",), "held", "Failing"),
    Wait(leave_to_consumer, ("pulled",), "queued", "New"),
    Wait(stop_consumer, ("not_polled", "pulled"), "not_polled", "Not polled"),
    Wait(limit_endpoint, (), "rate_limited", "Working"),
    Wait(limit_unproven, (), "failing", "Failing"),
    Wait(buffer, (), "queued", "Working"),
    Wait(fail_first_of_group, (), "failing", "Failing"),
    Wait(debounce, (), None, "New"),
]


def test_every_hold_is_covered():
    assert {name for wait in WAITS for name in wait.holds} == {hold.name for hold in holds.HOLDS}


@requires("prometheus")
@pytest.mark.parametrize("wait", WAITS, ids=lambda wait: wait.start.__name__)
def test_deliberate_wait(wait, simulation, monitor, product, admin_client, tmp_path):
    prometheus = Prometheus(tmp_path, STEP_MINUTES)
    end_wait = wait.start(simulation, product)
    for _ in range(STEPS):
        newest = simulation.emit(subject="order/1")
        simulation.wait(minutes=STEP_MINUTES)
        prometheus.scrape()
        assert_quiet(monitor)
    assert not Delivery.objects.filter(pk__in=[row.pk for row in newest], attempts__gt=0).exists()
    assert monitor.health(simulation.endpoint)["undelivered"]["reason"] == wait.reason
    assert find_hold_names() == wait.holds
    check_pages(wait, simulation.endpoint, admin_client)
    prometheus.assert_fired(wait.fired)

    simulation.act(end_wait)
    for _ in range(2):
        simulation.wait(hours=1)
    assert not Delivery.objects.filter(state="pending").exists()
    assert not set(find_hold_names()) & set(HELD_MESSAGES)


def assert_quiet(monitor):
    (finding,) = check_deliveries()
    assert finding.level == "ok", finding.message
    assert not find_outages(), "The heartbeat has stopped."
    assert all(text.startswith(("acme's server", "Sending: paused")) for text in monitor.alerts())


def find_hold_names():
    """Return the holds of the only endpoint, on which the filters and the functions must agree."""
    found = holds.find_holds(Endpoint.objects.select_related("state").get(), now())
    for hold in holds.HOLDS:
        assert Endpoint.objects.filter(hold.build_filter(now())).exists() == (hold in found), hold.name
        assert Endpoint.objects.exclude(hold.build_filter(now())).exists() == (hold not in found), hold.name
    return tuple(hold.name for hold in found)


def check_pages(wait, endpoint, admin_client):
    customer = Client(headers={host.TENANT_HEADER: "acme"})
    for page in (
        customer.get(reverse("webhooks_portal:webhook", args=[endpoint.public_id])),
        admin_client.get(reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk])),
    ):
        assert re.search(r'class="wh-pill.*?</svg>\s*([\w ]*\w)', page.text, re.DOTALL)[1] == wait.status
        assert ("Delayed since" in page.text) == (wait.start is pause_all)
    assert admin_client.get(reverse("admin:app_list", args=["webhooks_app"])).status_code == 200
    messages = [text for name, text in HELD_MESSAGES.items() if name in wait.holds]
    for page in (
        customer.get(reverse("webhooks_portal:deliveries")),
        admin_client.get(reverse("admin:webhooks_app_delivery_changelist")),
    ):
        assert [text for text in HELD_MESSAGES.values() if text in page.text] == messages
    assert Delivery.objects.filter(build_status_filter("held")).exists() == bool(messages)


@requires("prometheus")
@pytest.mark.parametrize("start", [pause, suspend_tenant, ask_for_delay, buffer])
def test_deliveries_are_late_from_the_end_of_their_wait(start, simulation, monitor, product, tmp_path):
    """The sweep still runs, but no worker sends anything."""
    prometheus = Prometheus(tmp_path, STEP_MINUTES)
    end_wait = start(simulation, product)
    simulation.emit()
    if start is ask_for_delay:
        simulation.clock.advance(seconds=7200)
    elif start is buffer:
        simulation.clock.advance(seconds=400)
    else:
        simulation.wait(hours=1)
        end_wait()
        simulation.limit(seconds=7)  # A worker notices the end, but cannot send yet.
        simulation.wait(seconds=6)
    for step in range(1, 9):
        simulation.clock.advance(minutes=STEP_MINUTES)
        run_sweep("default")
        prometheus.scrape()
        age = scrape()["webhook_deliveries_due_age_seconds"]
        assert age == pytest.approx(step * STEP_MINUTES * 60, abs=2)
    assert monitor.failures("deliveries")
    assert find_outages()
    prometheus.assert_fired(["WebhookDeliveriesWait", "WebhookWorkStalled"])


def get_contact(endpoint):
    return ["it@acme.example"]


@pytest.mark.slow
@pytest.mark.parametrize("has_pending", [True, False])
def test_suspended_endpoint_does_not_count_as_failing(
    simulation, monitor, product, admin_client, has_pending
):
    """Nothing is sent that could end the failures, so they would be reported until the suspension ends."""
    product(OWNER_EMAILS=f"{__name__}.get_contact", SITE_URL="https://shop.example")
    open_breaker(simulation, product)
    simulation.wait(minutes=30)
    assert scrape()["webhook_endpoints{failing}"] == build_overview().failing == 1
    if has_pending:
        product(TENANCY=host.SETTINGS["TENANCY"])
        host.troubles.add((host.Kind.SUSPENSION, "acme"))
        simulation.wait(hours=1)
    else:
        Delivery.objects.all().delete()
        Tenant.objects.update_or_create(id="acme", defaults={"suspended_at": now()})
    samples = scrape()
    overview = build_overview()
    alerts = monitor.alerts()
    mail.outbox.clear()
    send_owner_emails()
    assert (overview.failing, overview.issues, alerts, mail.outbox) == (0, [], [], [])
    assert samples["webhook_endpoints{failing}"] == 0
    assert samples["webhook_endpoints{suspended}"] == overview.others["suspended"] == 1
    listed = admin_client.get(reverse("admin:webhooks_app_endpoint_changelist"), {"state": "suspended"})
    assert listed.context["cl"].result_count == 1

    host.troubles.clear()
    Tenant.objects.update(suspended_at=None)
    simulation.wait(minutes=30)
    assert build_overview().failing == 1
    assert monitor.alerts()


def test_overview_shows_only_the_missed_events_of_a_suspended_endpoint(
    simulation, monitor, product, admin_client
):
    open_breaker(simulation, product)
    missed = Delivery.objects.filter(pk=Delivery.objects.latest("pk").pk)
    missed.update(state="exhausted", due_at=None, finished_at=now())
    Tenant.objects.update_or_create(id="acme", defaults={"suspended_at": now()})
    simulation.wait(hours=1)
    page = admin_client.get(reverse("admin:app_list", args=["webhooks_app"])).text
    assert "Some events were missed" in page
    assert "Suspended" in page
    assert "returned 500" not in page


def test_buffering_endpoints_do_not_hide_a_late_delivery(simulation, monitor, product, monkeypatch):
    monkeypatch.setattr(metrics, "MAX_CHECKED_ENDPOINTS", 1)
    buffer(simulation, product)
    simulation.emit()
    simulation.wait(seconds=10)
    simulation.subscribe("standard")
    simulation.limit(seconds=1)
    simulation.emit()
    simulation.clock.advance(seconds=61)
    assert scrape()["webhook_deliveries_due_age_seconds"] == pytest.approx(60, abs=1)
