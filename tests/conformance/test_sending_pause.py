"""A pause of all sending holds every request, and costs no endpoint anything but time."""

import time
from datetime import timedelta

import pytest
from django.core import mail
from django.test import Client
from django.urls import reverse

from tests.conformance.driving import emit_event, now
from tests.conformance.monitoring import Monitor, scrape
from tests.conformance.simulation import OK, SERVER_ERROR, get_operational_events, states
from tests.support.commands import run
from tests.week import host
from webhooks_app import Actor, endpoints, pause_sending, resume_sending
from webhooks_app.actions import sending_pause
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.retention.prune import prune
from webhooks_app.exceptions import Conflict, PermissionDenied
from webhooks_app.models import Attempt, AuditEntry, Delivery, OutboxEntry, PipelineLock, Tenant
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.doctor.deliveries import check_deliveries
from webhooks_app.ops.heartbeat import find_outages
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

ONE_HOUR_WINDOW = {"waits": [600] * 5, "jitter": 0.0, "window": 3600}
PAUSED_MESSAGE = "We have paused sending, so events are delayed on our side."


def get_contact(endpoint):
    return ["it@acme.example"]


@pytest.fixture
def monitor(db, product, clock):
    product(
        ALERT_EMAILS=["ops@example.com"],
        OWNER_EMAILS=f"{__name__}.get_contact",
        SITE_URL="https://shop.example",
        ACTOR_RESOLVER=host.SETTINGS["ACTOR_RESOLVER"],
        PULL_ENDPOINTS=True,
    )
    return Monitor()


@pytest.mark.parametrize("has_worker", [True, False])
@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_pause_does_not_count_toward_the_retry_window(simulation, has_worker, ordering):
    simulation.subscribe("exponential", ONE_HOUR_WINDOW, ordering=ordering)
    simulation.consumer.answer(SERVER_ERROR)
    simulation.emit()

    for _ in range(2):
        pause_sending()
        OutboxEntry.objects.filter(event_id=emit_event()).update(recorded_at=now(), occurred_at=now())
        for _ in range(3):
            simulation.wait(hours=1) if has_worker else simulation.clock.advance(hours=1)
        resume_sending()
    assert simulation.requests == Attempt.objects.count() == 1

    simulation.wait(seconds=1)
    assert list(Delivery.objects.order_by("pk").values_list("state", "attempts")) == [
        ("delivered", 2),
        ("delivered", 1),
        ("delivered", 1),
    ]
    assert simulation.requests == 4


def test_resuming_sends_without_waiting_for_a_poll(simulation):
    simulation.subscribe("standard")
    pause_sending()
    deliveries = simulation.emit(2)
    assert states(deliveries) == ["pending"] * 2
    simulation.act(resume_sending)
    assert states(deliveries) == ["delivered"] * 2


@pytest.mark.parametrize(("pauses", "is_enabled"), [(True, True), (False, False)])
def test_pause_does_not_count_toward_disabling(simulation, monitor, pauses, is_enabled):
    rule = {"failures": 2, "span": 7200, "warnings": [0.5]}
    simulation.subscribe("standard", {"auto_disable": rule})
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(3)
    if pauses:
        pause_sending()
    simulation.wait(hours=3)
    send_owner_emails()
    simulation.act(resume_sending)
    simulation.wait(seconds=10)
    send_owner_emails()

    assert simulation.requests > 3
    assert simulation.state.enabled == is_enabled
    if pauses:
        assert (mail.outbox, get_operational_events("webhook.warning")) == ([], [])
        simulation.wait(hours=3)
        assert not simulation.state.enabled


def test_open_breaker_sends_no_probe_until_sending_resumes(simulation):
    simulation.subscribe("strict")
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(12)
    assert simulation.breaker == "open"
    Delivery.objects.all().delete()
    count = simulation.requests
    pause_sending()
    simulation.consumer.always = OK
    simulation.wait(hours=1)
    assert simulation.requests == count
    simulation.act(resume_sending)
    assert simulation.requests > count


def test_tests_and_resends_are_rejected(simulation, monitor):
    endpoint = simulation.subscribe("standard")
    (delivery,) = simulation.emit()
    pause_sending()
    with pytest.raises(Conflict, match="paused all sending"):
        endpoints.test(endpoint)
    for path in (f"/webhooks/{endpoint.public_id}/test", f"/deliveries/{delivery.public_id}/resend"):
        response = monitor.api.post(path, {})
        assert (response.status_code, response.json()["code"]) == (409, "sending_paused")
    assert simulation.requests == Attempt.objects.count() == 1


def test_pulls_are_empty_and_acknowledgments_work(simulation, monitor):
    endpoint = endpoints.create_pull(["*"], tenant="acme", policy="exponential").endpoint
    simulation.endpoint = endpoint
    simulation.emit()
    (offered,) = endpoints.pull(endpoint)
    pause_sending()
    simulation.emit()
    assert endpoints.pull(endpoint) == []
    assert endpoints.ack(endpoint, [offered.id]) == [offered.id]
    simulation.wait(days=4)

    simulation.act(resume_sending)
    simulation.wait(minutes=1)
    assert not simulation.state.is_not_polled
    assert len(endpoints.pull(endpoint)) == 1


def test_resuming_leaves_other_holds(simulation, monitor):
    paused = simulation.subscribe("standard", tenant_id="birch")
    simulation.subscribe("standard")
    pause_sending()
    simulation.emit()
    simulation.emit(tenant="birch")
    endpoints.pause(paused)
    Tenant.objects.update_or_create(id="acme", defaults={"suspended_at": now()})
    simulation.wait(minutes=1)
    for _ in range(2):
        reasons = [monitor.health(row)["undelivered"]["reason"] for row in (paused, simulation.endpoint)]
        assert reasons == ["paused", "suspended"]
        simulation.act(resume_sending)
    assert simulation.requests == 0


def test_events_still_expire_and_are_pruned(simulation, monitor):
    simulation.subscribe("standard")
    pause_sending()
    old = simulation.emit()
    simulation.wait(days=31)
    expiring = simulation.emit(expires_at=now() + timedelta(hours=1))
    kept = simulation.emit()
    prune()
    assert states(old) == ["expired"]
    simulation.wait(hours=2)
    simulation.act(resume_sending)
    assert states([*expiring, *kept]) == ["expired", "delivered"]
    send_owner_emails()
    assert mail.outbox == []


@pytest.mark.parametrize("event_count", [0, 1])
def test_customers_see_a_delay_on_our_side(simulation, monitor, admin_client, event_count):
    endpoint = simulation.subscribe("standard")
    customer = Client(headers={host.TENANT_HEADER: "acme"})
    url = reverse("webhooks_portal:webhook", args=[endpoint.public_id])
    pause_sending()
    if event_count:
        simulation.emit()
        undelivered = monitor.health(endpoint)["undelivered"]
        assert (undelivered["reason"], undelivered["fixed_by"]) == ("stalled", "sender")
        assert PAUSED_MESSAGE in customer.get(reverse("webhooks_portal:deliveries")).text
    assert monitor.health(endpoint)["cause"]["code"] == "sending_paused"
    page = customer.get(url).text
    assert PAUSED_MESSAGE in page
    assert "uspended" not in page
    admin_page = admin_client.get(reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk]))
    assert "all sending is paused" in admin_page.text

    resume_sending()
    page = customer.get(url).text
    assert PAUSED_MESSAGE not in page
    assert "uspended" not in page


@pytest.mark.parametrize("has_pending", [False, True])
def test_failing_receiver_is_not_called_correct(simulation, monitor, has_pending):
    endpoint = simulation.subscribe("exponential", ONE_HOUR_WINDOW)
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    if not has_pending:
        simulation.run_schedule(delivery)
    pause_sending()

    customer = Client(headers={host.TENANT_HEADER: "acme"})
    page = customer.get(reverse("webhooks_portal:webhook", args=[endpoint.public_id])).text
    assert PAUSED_MESSAGE in page
    assert "No change to the receiver is required" not in page
    undelivered = monitor.health(endpoint)["undelivered"]
    expected = ("stalled", "sender") if has_pending else ("failing", "receiver")
    assert (undelivered["reason"], undelivered["fixed_by"]) == expected


def test_inline_queue_stops_within_a_lease(simulation, monkeypatch):
    """It sends the requests of a lease one after another."""
    for _ in range(6):
        simulation.subscribe("standard")
    real_monotonic = time.monotonic
    real_post = inline.post

    def post_slowly(request):
        pause_sending()
        return real_post(request)

    monkeypatch.setattr(inline, "post", post_slowly)
    monkeypatch.setattr(time, "monotonic", lambda: real_monotonic() + 2 * simulation.requests)
    simulation.emit()
    assert 1 <= simulation.requests <= 3  # They start after 0, 2 and 4 seconds.

    monkeypatch.setattr(inline, "post", real_post)
    simulation.act(resume_sending)
    assert list(Delivery.objects.values_list("state", "attempts")) == [("delivered", 1)] * 6


@pytest.mark.slow
@pytest.mark.parametrize("is_polled", [True, False])
def test_long_pause_causes_one_alert(simulation, monitor, is_polled):
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(3)
    simulation.consumer.always = OK
    pause_sending()

    def watch(*steps):
        alerts = []
        for minutes in steps:
            simulation.wait(minutes=minutes) if is_polled else simulation.clock.advance(minutes=minutes)
            run_sweep("default")
            alerts += monitor.alerts()
            assert not find_outages()
        return alerts

    assert watch(5, 5) == []
    (alert,) = watch(6, 20, 60, 25 * 60)
    assert alert.startswith("Sending: paused for all endpoints since")
    assert "no progress" not in alert
    samples = scrape()
    assert samples["webhook_sending_paused_seconds"] == pytest.approx(1596 * 60, abs=1)
    assert samples["webhook_stalled{deliveries}"] == 0

    resume_sending()
    assert [finding.level for finding in check_deliveries()] == ["ok"]
    simulation.wait(seconds=1)
    (alert,) = watch(2, 15)
    assert alert.startswith("Sending: resumed.")
    assert scrape()["webhook_sending_paused_seconds"] == 0


def test_pause_does_not_resolve_a_stall(simulation, monitor):
    simulation.subscribe("standard")
    simulation.limit(seconds=1)
    simulation.emit()

    def wait_without_sending():
        simulation.clock.advance(minutes=20)
        run_sweep("default")
        return " ".join(monitor.alerts())

    assert "Deliveries: no progress" in wait_without_sending()
    pause_sending()
    assert "Deliveries" not in wait_without_sending() + wait_without_sending()


def test_repeated_calls_change_nothing(simulation):
    assert not resume_sending()
    assert pause_sending()
    status = run("webhooks_sending", "status").out
    simulation.clock.advance(hours=1)
    assert not pause_sending()
    assert run("webhooks_sending", "pause").out == status
    assert run("webhooks_sending", "resume").out == "Sending is not paused.\n"
    assert list(AuditEntry.objects.order_by("created_at").values_list("action", "actor_id")) == [
        ("installation.sending_paused", "python"),
        ("installation.sending_resumed", "webhooks_sending"),
    ]


def test_interrupted_resumption_leaves_the_pause(simulation, monkeypatch):
    simulation.subscribe("standard")
    pause_sending()
    deliveries = simulation.emit()
    with monkeypatch.context() as patch:
        patch.setattr(sending_pause.audit, "record", lambda *args, **kwargs: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            resume_sending()
    simulation.wait(minutes=1)
    assert states(deliveries) == ["pending"]
    assert simulation.act(resume_sending)
    assert states(deliveries) == ["delivered"]


def test_worker_that_ignores_the_pause_keeps_the_retry_window(simulation):
    """The previous release does not read the mark, and reverting the migration deletes it."""
    simulation.subscribe("exponential", ONE_HOUR_WINDOW)
    pause_sending()
    deliveries = simulation.emit()
    simulation.wait(hours=3)
    PipelineLock.objects.filter(name="sending_paused").delete()
    simulation.wait(seconds=31)
    assert states(deliveries) == ["delivered"]


@pytest.mark.parametrize("action", [pause_sending, resume_sending])
def test_customer_may_not_pause_or_resume(db, action):
    actor = Actor(kind="user", id="7", scope="tenant", scope_id="acme", permissions=frozenset(PERMISSIONS))
    with pytest.raises(PermissionDenied):
        action(actor=actor)
