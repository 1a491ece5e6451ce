"""The retry schedule, response handling and automatic disabling of the `standard` policy."""

import json
import logging
from datetime import timedelta

import pytest
import standardwebhooks

from tests.conformance.driving import SECRET, now
from tests.conformance.simulation import (
    SERVER_ERROR,
    STATELESS_OVERRIDES,
    STATUSES,
    Simulation,
    attempts_of,
    busy,
    get_audit_reasons,
    get_failure_log_lines,
    get_operational_events,
    get_recipient_ids,
    get_retry_delays,
    offsets,
)
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
from webhooks_app.actions.endpoints.lifecycle import disable, enable, resume
from webhooks_app.core.ids import system_event_id
from webhooks_app.models import Delivery, EndpointState, Event, OutboxEntry, Partner, Tenant

WAITS = [30, 120, 600, 1800, 3600, 7200, 14_400, 28_800, 43_200, 43_200, 43_200, 68_400]
OFFSETS = [0, 30, 150, 750, 2550, 6150, 13_350, 27_750, 56_550, 99_750, 142_950, 186_150, 254_550]
HOUR = 3600


@pytest.mark.slow
def test_retry_delays(simulation: Simulation):
    """The delays are 30 seconds, then 2, 10 and 30 minutes, then 1, 2, 4, 8, 12, 12, 12 and 19 hours."""
    simulation.subscribe("standard", {"jitter_kind": "none"})
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    attempts = simulation.run_schedule(delivery)
    assert get_retry_delays(attempts) == WAITS
    assert all(abs(real - due) <= 2 for real, due in zip(offsets(attempts), OFFSETS, strict=True))
    assert [each.number for each in attempts] == list(range(1, 14))
    assert (delivery.state, delivery.attempts, delivery.step) == ("exhausted", 13, 12)


@pytest.mark.slow
def test_only_last_attempt_is_marked_dead(simulation: Simulation):
    """After the 13th failed attempt, the delivery is finished and has no next attempt time."""
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR
    attempts = simulation.run_schedule(simulation.emit()[0])
    assert [each.status for each in attempts] == ["failed"] * 12 + ["dead"]
    assert [each.next_attempt_at is None for each in attempts] == [False] * 12 + [True]


@pytest.mark.slow
def test_jitter_is_ten_percent(simulation: Simulation):
    """Each delay is multiplied by 0.9 to 1.1, rounded to seconds and capped at a day."""
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR
    several = [get_retry_delays(simulation.run_schedule(each)) for each in simulation.emit(3)]
    for waits in several:
        pairs = zip(waits, WAITS, strict=True)
        assert all(0.9 * nominal <= wait <= min(1.1 * nominal, 86_400) for wait, nominal in pairs)
        assert all(wait == round(wait) for wait in waits)
        assert 63 * HOUR < sum(waits) < 78 * HOUR
    assert len({tuple(waits) for waits in several}) == 3


def test_retry_has_same_message_and_fresh_signature(simulation: Simulation):
    """The ID and body stay the same, the timestamp changes, and a library verifies each attempt."""
    simulation.subscribe("standard")
    simulation.consumer.answer(SERVER_ERROR, SERVER_ERROR)
    (delivery,) = simulation.emit()
    simulation.run_schedule(delivery)
    first, second, third = simulation.consumer.requests
    assert first.headers["webhook-id"] == second.headers["webhook-id"] == third.headers["webhook-id"]
    assert first.body == second.body == third.body
    times = [int(request.headers["webhook-timestamp"]) for request in simulation.consumer.requests]
    assert 25 <= times[1] - times[0] <= 35
    assert 105 <= times[2] - times[1] <= 135
    standardwebhooks.Webhook(SECRET).verify(first.body, first.headers)


@pytest.mark.slow
def test_outcome_by_status(simulation: Simulation):
    """Any 2xx succeeds. Redirects, client errors and server errors are retried."""
    simulation.subscribe("standard", STATELESS_OVERRIDES, max_in_flight=1000)
    found = simulation.send_for_statuses(STATUSES)
    kinds = {2: ("delivered", ""), 3: ("pending", "redirect"), 4: ("pending", "status_4xx")}
    assert found == {status: kinds.get(status // 100, ("pending", "status_5xx")) for status in STATUSES}


def test_blocked_address_is_retried(simulation: Simulation, product):
    """The address is checked before every attempt. A blocked one fails with `ssrf_blocked`."""
    simulation.subscribe("standard")
    product(ALLOW_NETWORKS=[])
    (delivery,) = simulation.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.status, attempt.error, attempt.http_status) == ("failed", "ssrf_blocked", None)
    assert (delivery.state, simulation.requests) == ("pending", 0)
    product(ALLOW_NETWORKS=["127.0.0.0/8"])
    simulation.run_schedule(delivery)
    assert delivery.state == "delivered"


def test_undecryptable_secret_is_retried_without_affecting_health(simulation: Simulation):
    """The attempt fails with `secret_unavailable`."""
    endpoint = simulation.subscribe("standard")
    endpoint.secrets.update(sealed="whs1.0000000000000000.AAAAAAAAAAAAAAAA.AAAA")
    (delivery,) = simulation.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, delivery.state, simulation.requests) == ("secret_unavailable", "pending", 0)
    assert simulation.state.consecutive_failures == 0


def test_missing_payload_fails_delivery(simulation: Simulation):
    """An erased or pruned payload fails the delivery with `event_unavailable`."""
    simulation.subscribe("standard")
    simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit()
    OutboxEntry.objects.all().delete()
    simulation.run_schedule(delivery)
    assert (delivery.state, delivery.last_error, simulation.requests) == (
        "dead_lettered",
        "event_unavailable",
        1,
    )


def test_410_disables_endpoint_immediately(simulation: Simulation):
    """A 410 finishes the delivery, disables the endpoint and emits one event with the reason `gone`."""
    endpoint = simulation.subscribe("standard")
    simulation.consumer.answer(reply("410 Gone", b""))
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "status_410")
    assert (simulation.state.enabled, simulation.state.disabled_reason) == (False, "gone")
    (event,) = get_operational_events("webhook.disabled")
    assert json.loads(bytes(event.body))["data"] == {"webhook_id": endpoint.public_id, "reason": "gone"}


def fail(simulation: Simulation, count: int) -> None:
    """Fail a number of attempts now, without running their retries."""
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(count)
    Delivery.objects.filter(state="pending").update(due_at=now() + timedelta(days=20))


def test_a_hundred_failures_over_a_day_disable(simulation: Simulation):
    """Disabling requires both 100 consecutive failures and 24 hours since the first one."""
    simulation.subscribe("standard")
    fail(simulation, 99)
    simulation.clock.advance(hours=25)
    assert simulation.state.enabled
    fail(simulation, 1)
    state = simulation.state
    assert (state.enabled, state.disabled_reason, state.consecutive_failures) == (False, "failing", 100)
    assert len(get_operational_events("webhook.disabled")) == 1
    assert get_audit_reasons("webhook.disabled") == [("webhook.disabled", "failing")]


def test_internal_error_never_disables_endpoint(simulation: Simulation):
    """Even past both thresholds, only another receiver failure disables the endpoint."""
    endpoint = simulation.subscribe("standard")
    fail(simulation, 120)
    simulation.clock.advance(hours=25)
    sealed = endpoint.secrets.get().sealed
    endpoint.secrets.update(sealed="whs1.0000000000000000.AAAAAAAAAAAAAAAA.AAAA")
    (delivery,) = simulation.emit()
    assert (delivery.last_error, simulation.state.enabled) == ("secret_unavailable", True)
    endpoint.secrets.update(sealed=sealed)
    fail(simulation, 1)
    assert not simulation.state.enabled


@pytest.mark.slow
def test_hundred_failures_within_a_day_do_not_disable(simulation: Simulation):
    simulation.subscribe("standard")
    fail(simulation, 150)
    simulation.clock.advance(hours=23, minutes=58)
    fail(simulation, 150)
    assert (simulation.state.enabled, simulation.state.consecutive_failures) == (True, 300)
    simulation.clock.advance(minutes=3)
    fail(simulation, 1)
    assert not simulation.state.enabled


def test_success_resets_failures(simulation: Simulation):
    """A success resets both the failure count and the failure period."""
    simulation.subscribe("standard")
    fail(simulation, 99)
    simulation.clock.advance(hours=25)
    simulation.consumer.always = reply()
    simulation.emit()
    fail(simulation, 100)
    assert (simulation.state.enabled, simulation.state.consecutive_failures) == (True, 100)


def test_enabling_resets_failures(simulation: Simulation):
    """Enabling clears the failures and the reason, so both thresholds must be reached again."""
    endpoint = simulation.subscribe("standard")
    fail(simulation, 99)
    simulation.clock.advance(hours=25)
    fail(simulation, 1)
    simulation.act(lambda: enable(OPERATOR, endpoint))
    assert (simulation.state.enabled, simulation.state.disabled_reason) == (True, None)
    fail(simulation, 101)
    assert simulation.state.enabled, "the first failure of the earlier life counts no more"
    simulation.clock.advance(hours=24, seconds=1)
    fail(simulation, 1)
    assert not simulation.state.enabled
    assert len(get_operational_events("webhook.disabled")) == 2


@pytest.mark.slow
def test_configured_warnings_precede_disabling(simulation: Simulation):
    """There are no warnings by default. If configured, they are sent at 50%, 70% and 90%."""
    simulation.subscribe("standard", {"auto_disable": {"warnings": [0.5, 0.7, 0.9]}})
    fail(simulation, 100)
    seen = []
    for hours in (11.9, 0.2, 4.5, 0.5, 4.4, 0.3, 2.1, 0.2):
        simulation.wait(hours=hours)
        seen.append(len(get_operational_events("webhook.warning")))
    assert seen == [0, 1, 1, 2, 2, 3, 3, 3]
    shares = [
        json.loads(bytes(event.body))["data"]["progress"]
        for event in get_operational_events("webhook.warning")
    ]
    assert shares == [0.5, 0.7, 0.9]
    fail(simulation, 1)
    assert not simulation.state.enabled


def test_disabled_event_id_is_deterministic(simulation: Simulation):
    """The ID is derived from the endpoint, the event and the attempt, so the event is never duplicated."""
    endpoint = simulation.subscribe("standard")
    simulation.consumer.answer(SERVER_ERROR, reply("410 Gone", b""))
    (delivery,) = simulation.emit()
    cause = simulation.run_schedule(delivery)[-1]
    seed = f"webhook.disabled:{endpoint.public_id}:{delivery.event.public_id}:2"
    assert get_operational_events("webhook.disabled")[0].public_id == system_event_id(
        at=cause.created_at, seed=seed
    )


def test_disabled_event_recipients(simulation: Simulation):
    """Platform and partner endpoints receive the event. Tenant endpoints and the disabled one do not."""
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme", partner=partner)
    subject = simulation.subscribe("standard", events=["order.paid"])
    others = {"url": simulation.consumer.url, "events": ["webhook.*"]}
    make_endpoint(**others)
    make_endpoint(**others, partner_id="stranger")
    of_partner = make_endpoint(**others, partner_id="umbrella")
    platform = make_endpoint(**others, partner_id=None)
    simulation.consumer.answer(reply("410 Gone", b""))
    simulation.emit()
    (event,) = get_operational_events("webhook.disabled")
    assert get_recipient_ids(event) == {of_partner.pk, platform.pk}
    assert json.loads(simulation.consumer.requests[-1].body)["data"]["webhook_id"] == subject.public_id


def test_manual_disabling_emits_no_event(simulation: Simulation):
    """The recorded reason is `manual`."""
    endpoint = simulation.subscribe("standard")
    simulation.act(lambda: disable(OPERATOR, endpoint))
    assert simulation.state.disabled_reason == "manual"
    assert not Event.objects.filter(type="webhook.disabled").exists()


def test_disabled_endpoint_dead_letters_pending_deliveries(simulation: Simulation):
    """New events are not queued. Pending ones fail with `endpoint_disabled` without a request."""
    endpoint = simulation.subscribe("standard")
    simulation.consumer.answer(SERVER_ERROR)
    (queued,) = simulation.emit()
    simulation.act(lambda: disable(OPERATOR, endpoint))
    assert simulation.emit() == []
    simulation.run_schedule(queued)
    assert (queued.state, queued.last_error, queued.attempts) == ("dead_lettered", "endpoint_disabled", 1)
    assert simulation.requests == 1


@pytest.mark.parametrize("owner", ["partner", "tenant"])
def test_a_suspended_partner_holds_without_using_attempts(simulation: Simulation, owner: str):
    """The endpoints of the partner and its tenants are held. Platform endpoints are not."""
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme", partner=partner)
    simulation.subscribe("standard", **({} if owner == "tenant" else {"partner_id": "umbrella"}))
    make_endpoint(url=simulation.consumer.url, partner_id=None, events=["order.paid"])
    Partner.objects.update(suspended_at=now())
    (held,) = simulation.emit()
    simulation.wait(days=5)
    held.refresh_from_db()
    assert (held.state, held.attempts, simulation.requests) == ("pending", 0, 1)
    assert simulation.state.consecutive_failures == 0
    Partner.objects.update(suspended_at=None)
    simulation.wait(seconds=31)
    held.refresh_from_db()
    assert (held.state, held.attempts) == ("delivered", 1)


def test_delivery_held_past_replay_window_fails(simulation: Simulation):
    """A delivery that is still held when its event is 30 days old fails with `event_unavailable`."""
    partner = Partner.objects.create(id="umbrella", suspended_at=now())
    Tenant.objects.create(id="acme", partner=partner)
    simulation.subscribe("standard")
    (held,) = simulation.emit()
    simulation.clock.advance(days=30, hours=1)
    Partner.objects.update(suspended_at=None)
    simulation.run_schedule(held)
    assert (held.state, held.last_error, held.attempts) == ("expired", "event_unavailable", 0)
    assert simulation.requests == 0


def test_expiry_on_hold_preserves_attempt_errors(simulation: Simulation):
    """The delivery is `expired`, and it and its attempts keep their errors."""
    simulation.subscribe("standard", {"waits": [60]})
    simulation.consumer.always = SERVER_ERROR
    (held,) = simulation.emit(expires_at=now() + timedelta(hours=1))
    EndpointState.objects.update(paused_at=now())
    simulation.wait(hours=2)
    held.refresh_from_db()
    assert (held.state, held.last_error) == ("pending", "status_5xx")
    simulation.act(lambda: resume(OPERATOR, simulation.endpoint))
    simulation.wait(seconds=31)
    held.refresh_from_db()
    assert (held.state, held.last_error, held.attempts) == ("expired", "status_5xx", 1)
    assert [(each.error, each.http_status) for each in attempts_of(held)] == [("status_5xx", 500)]


def test_endpoint_does_not_receive_earlier_events(simulation: Simulation):
    simulation.subscribe("standard", events=[])
    simulation.emit()
    simulation.subscribe("standard")
    simulation.wait(seconds=60)
    assert simulation.requests == 0


@pytest.mark.slow
@pytest.mark.parametrize("status", [429, 503, 500, 404, 302])
def test_a_retry_after_raises_the_wait_up_to_a_day(simulation: Simulation, status: int):
    """On any failure, the longer of the two delays applies, up to 24 hours, and the attempt uses a step."""
    simulation.subscribe("standard", {"jitter_kind": "none"})
    simulation.consumer.answer(
        busy(status, "1"), busy(status, "1200"), busy(status, "1000000000"), SERVER_ERROR
    )
    attempts = simulation.run_schedule(simulation.emit()[0])
    assert get_retry_delays(attempts) == [30, 1200, 86_400, 1800]


def test_logs_omit_payload_and_query(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    """Logs contain IDs, codes and numbers, but never the payload or the URL's query string."""
    simulation.subscribe("standard", {"waits": []}, url=f"{simulation.consumer.url}/T1?token=S3CRET")
    simulation.consumer.always = SERVER_ERROR
    with caplog.at_level(logging.DEBUG):
        (delivery,) = simulation.emit(data={"card": "4111-1111"})
    (line,) = get_failure_log_lines(caplog.records)
    assert delivery.public_id in line
    assert "S3CRET" not in caplog.text
    assert "4111-1111" not in caplog.text


def test_duplicate_wakeup_does_not_resend(simulation: Simulation):
    endpoint = simulation.subscribe("standard")
    simulation.emit()
    for _ in range(3):
        EndpointState.objects.update(next_at=now())
        simulation.wait(seconds=40)
    assert (simulation.requests, Delivery.objects.get(endpoint=endpoint).attempts) == (1, 1)
