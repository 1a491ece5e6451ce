"""The retry schedule, response handling and automatic disabling of the `standard` policy."""

import json
import logging
from datetime import timedelta

import pytest
import standardwebhooks

from tests.actions.builders import OPERATOR, make_endpoint
from tests.conformance.driving import SECRET, now
from tests.conformance.walking import (
    ALONE,
    OOPS,
    STATUSES,
    Walk,
    attempts_of,
    audited,
    busy,
    endings,
    heard,
    offsets,
    planned,
    told,
)
from tests.net.servers import reply
from webhooks_app.actions.endpoints.lifecycle import disable, enable, resume
from webhooks_app.core.ids import system_event_id
from webhooks_app.models import Delivery, EndpointState, Event, OutboxEntry, Partner, Tenant

WAITS = [30, 120, 600, 1800, 3600, 7200, 14_400, 28_800, 43_200, 43_200, 43_200, 68_400]
OFFSETS = [0, 30, 150, 750, 2550, 6150, 13_350, 27_750, 56_550, 99_750, 142_950, 186_150, 254_550]
HOUR = 3600


def test_retry_delays(walk: Walk):
    """The delays are 30 seconds, then 2, 10 and 30 minutes, then 1, 2, 4, 8, 12, 12, 12 and 19 hours."""
    walk.subscribe("standard", {"jitter_kind": "none"})
    walk.consumer.always = OOPS
    (delivery,) = walk.emit()
    attempts = walk.play(delivery)
    assert planned(attempts) == WAITS
    assert all(abs(real - due) <= 2 for real, due in zip(offsets(attempts), OFFSETS, strict=True))
    assert [each.number for each in attempts] == list(range(1, 14))
    assert (delivery.state, delivery.attempts, delivery.step) == ("exhausted", 13, 12)


def test_only_last_attempt_is_marked_dead(walk: Walk):
    """After the 13th failed attempt, the delivery is finished and has no next attempt time."""
    walk.subscribe("standard")
    walk.consumer.always = OOPS
    attempts = walk.play(walk.emit()[0])
    assert [each.status for each in attempts] == ["failed"] * 12 + ["dead"]
    assert [each.next_attempt_at is None for each in attempts] == [False] * 12 + [True]


def test_jitter_is_ten_percent(walk: Walk):
    """Each delay is multiplied by 0.9 to 1.1, rounded to seconds and capped at a day."""
    walk.subscribe("standard")
    walk.consumer.always = OOPS
    several = [planned(walk.play(each)) for each in walk.emit(3)]
    for waits in several:
        pairs = zip(waits, WAITS, strict=True)
        assert all(0.9 * nominal <= wait <= min(1.1 * nominal, 86_400) for wait, nominal in pairs)
        assert all(wait == round(wait) for wait in waits)
        assert 63 * HOUR < sum(waits) < 78 * HOUR
    assert len({tuple(waits) for waits in several}) == 3


def test_retry_has_same_message_and_fresh_signature(walk: Walk):
    """The ID and body stay the same, the timestamp changes, and a library verifies each attempt."""
    walk.subscribe("standard")
    walk.consumer.answer(OOPS, OOPS)
    (delivery,) = walk.emit()
    walk.play(delivery)
    first, second, third = walk.consumer.requests
    assert first.headers["webhook-id"] == second.headers["webhook-id"] == third.headers["webhook-id"]
    assert first.body == second.body == third.body
    times = [int(request.headers["webhook-timestamp"]) for request in walk.consumer.requests]
    assert 25 <= times[1] - times[0] <= 35
    assert 105 <= times[2] - times[1] <= 135
    standardwebhooks.Webhook(SECRET).verify(first.body, first.headers)


def test_outcome_by_status(walk: Walk):
    """Any 2xx succeeds. Redirects, client errors and server errors are retried."""
    walk.subscribe("standard", ALONE, max_in_flight=1000)
    found = walk.answers(STATUSES)
    kinds = {2: ("delivered", ""), 3: ("pending", "redirect"), 4: ("pending", "status_4xx")}
    assert found == {status: kinds.get(status // 100, ("pending", "status_5xx")) for status in STATUSES}


def test_blocked_address_is_retried(walk: Walk, product):
    """The address is checked before every attempt. A blocked one fails with `ssrf_blocked`."""
    walk.subscribe("standard")
    product(ALLOW_NETWORKS=[])
    (delivery,) = walk.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.status, attempt.error, attempt.http_status) == ("failed", "ssrf_blocked", None)
    assert (delivery.state, walk.requests) == ("pending", 0)
    product(ALLOW_NETWORKS=["127.0.0.0/8"])
    walk.play(delivery)
    assert delivery.state == "delivered"


def test_undecryptable_secret_is_retried_without_affecting_health(walk: Walk):
    """The attempt fails with `secret_unavailable`."""
    endpoint = walk.subscribe("standard")
    endpoint.secrets.update(sealed="whs1.0000000000000000.AAAAAAAAAAAAAAAA.AAAA")
    (delivery,) = walk.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, delivery.state, walk.requests) == ("secret_unavailable", "pending", 0)
    assert walk.state.consecutive_failures == 0


def test_missing_payload_fails_delivery(walk: Walk):
    """An erased or pruned payload fails the delivery with `event_unavailable`."""
    walk.subscribe("standard")
    walk.consumer.answer(OOPS)
    (delivery,) = walk.emit()
    OutboxEntry.objects.all().delete()
    walk.play(delivery)
    assert (delivery.state, delivery.last_error, walk.requests) == ("dead_lettered", "event_unavailable", 1)


def test_410_disables_endpoint_immediately(walk: Walk):
    """A 410 finishes the delivery, disables the endpoint and emits one event with the reason `gone`."""
    endpoint = walk.subscribe("standard")
    walk.consumer.answer(reply("410 Gone", b""))
    (delivery,) = walk.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "status_410")
    assert (walk.state.enabled, walk.state.disabled_reason) == (False, "gone")
    (event,) = told("webhook.disabled")
    assert json.loads(bytes(event.body))["data"] == {"webhook_id": endpoint.public_id, "reason": "gone"}


def fail(walk: Walk, count: int) -> None:
    """Fail a number of attempts now, without running their retries."""
    walk.consumer.always = OOPS
    walk.emit(count)
    Delivery.objects.filter(state="pending").update(due_at=now() + timedelta(days=20))


def test_a_hundred_failures_over_a_day_disable(walk: Walk):
    """Disabling requires both 100 consecutive failures and 24 hours since the first one."""
    walk.subscribe("standard")
    fail(walk, 99)
    walk.clock.advance(hours=25)
    assert walk.state.enabled
    fail(walk, 1)
    state = walk.state
    assert (state.enabled, state.disabled_reason, state.consecutive_failures) == (False, "failing", 100)
    assert len(told("webhook.disabled")) == 1
    assert audited("webhook.disabled") == [("webhook.disabled", "failing")]


def test_internal_error_never_disables_endpoint(walk: Walk):
    """Even past both thresholds, only another receiver failure disables the endpoint."""
    endpoint = walk.subscribe("standard")
    fail(walk, 120)
    walk.clock.advance(hours=25)
    sealed = endpoint.secrets.get().sealed
    endpoint.secrets.update(sealed="whs1.0000000000000000.AAAAAAAAAAAAAAAA.AAAA")
    (delivery,) = walk.emit()
    assert (delivery.last_error, walk.state.enabled) == ("secret_unavailable", True)
    endpoint.secrets.update(sealed=sealed)
    fail(walk, 1)
    assert not walk.state.enabled


def test_hundred_failures_within_a_day_do_not_disable(walk: Walk):
    walk.subscribe("standard")
    fail(walk, 150)
    walk.clock.advance(hours=23, minutes=58)
    fail(walk, 150)
    assert (walk.state.enabled, walk.state.consecutive_failures) == (True, 300)
    walk.clock.advance(minutes=3)
    fail(walk, 1)
    assert not walk.state.enabled


def test_success_resets_failures(walk: Walk):
    """A success resets both the failure count and the failure period."""
    walk.subscribe("standard")
    fail(walk, 99)
    walk.clock.advance(hours=25)
    walk.consumer.always = reply()
    walk.emit()
    fail(walk, 100)
    assert (walk.state.enabled, walk.state.consecutive_failures) == (True, 100)


def test_enabling_resets_failures(walk: Walk):
    """Enabling clears the failures and the reason, so both thresholds must be reached again."""
    endpoint = walk.subscribe("standard")
    fail(walk, 99)
    walk.clock.advance(hours=25)
    fail(walk, 1)
    walk.act(lambda: enable(OPERATOR, endpoint))
    assert (walk.state.enabled, walk.state.disabled_reason) == (True, None)
    fail(walk, 101)
    assert walk.state.enabled, "the first failure of the earlier life counts no more"
    walk.clock.advance(hours=24, seconds=1)
    fail(walk, 1)
    assert not walk.state.enabled
    assert len(told("webhook.disabled")) == 2


def test_configured_warnings_precede_disabling(walk: Walk):
    """There are no warnings by default. If configured, they are sent at 50%, 70% and 90%."""
    walk.subscribe("standard", {"auto_disable": {"warnings": [0.5, 0.7, 0.9]}})
    fail(walk, 100)
    seen = []
    for hours in (11.9, 0.2, 4.5, 0.5, 4.4, 0.3, 2.1, 0.2):
        walk.wait(hours=hours)
        seen.append(len(told("webhook.warning")))
    assert seen == [0, 1, 1, 2, 2, 3, 3, 3]
    shares = [json.loads(bytes(event.body))["data"]["progress"] for event in told("webhook.warning")]
    assert shares == [0.5, 0.7, 0.9]
    fail(walk, 1)
    assert not walk.state.enabled


def test_disabled_event_id_is_deterministic(walk: Walk):
    """The ID is derived from the endpoint, the event and the attempt, so the event is never duplicated."""
    endpoint = walk.subscribe("standard")
    walk.consumer.answer(OOPS, reply("410 Gone", b""))
    (delivery,) = walk.emit()
    cause = walk.play(delivery)[-1]
    seed = f"webhook.disabled:{endpoint.public_id}:{delivery.event.public_id}:2"
    assert told("webhook.disabled")[0].public_id == system_event_id(at=cause.created_at, seed=seed)


def test_disabled_event_recipients(walk: Walk):
    """Platform and partner endpoints receive the event. Tenant endpoints and the disabled one do not."""
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme", partner=partner)
    subject = walk.subscribe("standard", events=["order.paid"])
    others = {"url": walk.consumer.url, "events": ["webhook.*"]}
    make_endpoint(**others)
    make_endpoint(**others, partner_id="stranger")
    of_partner = make_endpoint(**others, partner_id="umbrella")
    platform = make_endpoint(**others, partner_id=None)
    walk.consumer.answer(reply("410 Gone", b""))
    walk.emit()
    (event,) = told("webhook.disabled")
    assert heard(event) == {of_partner.pk, platform.pk}
    assert json.loads(walk.consumer.requests[-1].body)["data"]["webhook_id"] == subject.public_id


def test_manual_disabling_emits_no_event(walk: Walk):
    """The recorded reason is `manual`."""
    endpoint = walk.subscribe("standard")
    walk.act(lambda: disable(OPERATOR, endpoint))
    assert walk.state.disabled_reason == "manual"
    assert not Event.objects.filter(type="webhook.disabled").exists()


def test_disabled_endpoint_dead_letters_pending_deliveries(walk: Walk):
    """New events are not queued. Pending ones fail with `endpoint_disabled` without a request."""
    endpoint = walk.subscribe("standard")
    walk.consumer.answer(OOPS)
    (queued,) = walk.emit()
    walk.act(lambda: disable(OPERATOR, endpoint))
    assert walk.emit() == []
    walk.play(queued)
    assert (queued.state, queued.last_error, queued.attempts) == ("dead_lettered", "endpoint_disabled", 1)
    assert walk.requests == 1


@pytest.mark.parametrize("owner", ["partner", "tenant"])
def test_a_suspended_partner_holds_without_using_attempts(walk: Walk, owner: str):
    """The endpoints of the partner and its tenants are held. Platform endpoints are not."""
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme", partner=partner)
    walk.subscribe("standard", **({} if owner == "tenant" else {"partner_id": "umbrella"}))
    make_endpoint(url=walk.consumer.url, partner_id=None, events=["order.paid"])
    Partner.objects.update(suspended_at=now())
    (held,) = walk.emit()
    walk.wait(days=5)
    held.refresh_from_db()
    assert (held.state, held.attempts, walk.requests) == ("pending", 0, 1)
    assert walk.state.consecutive_failures == 0
    Partner.objects.update(suspended_at=None)
    walk.wait(seconds=31)
    held.refresh_from_db()
    assert (held.state, held.attempts) == ("delivered", 1)


def test_delivery_held_past_replay_window_fails(walk: Walk):
    """A delivery that is still held when its event is 30 days old fails with `event_unavailable`."""
    partner = Partner.objects.create(id="umbrella", suspended_at=now())
    Tenant.objects.create(id="acme", partner=partner)
    walk.subscribe("standard")
    (held,) = walk.emit()
    walk.clock.advance(days=30, hours=1)
    Partner.objects.update(suspended_at=None)
    walk.play(held)
    assert (held.state, held.last_error, held.attempts) == ("expired", "event_unavailable", 0)
    assert walk.requests == 0


def test_expiry_on_hold_preserves_attempt_errors(walk: Walk):
    """The delivery is `expired` with `event_unavailable`, and its attempts keep their own errors."""
    walk.subscribe("standard", {"waits": [60]})
    walk.consumer.always = OOPS
    (held,) = walk.emit(expires_at=now() + timedelta(hours=1))
    EndpointState.objects.update(paused_at=now())
    walk.wait(hours=2)
    held.refresh_from_db()
    assert (held.state, held.last_error) == ("pending", "status_5xx")
    walk.act(lambda: resume(OPERATOR, walk.endpoint))
    walk.wait(seconds=31)
    held.refresh_from_db()
    assert (held.state, held.last_error, held.attempts) == ("expired", "event_unavailable", 1)
    assert [(each.error, each.http_status) for each in attempts_of(held)] == [("status_5xx", 500)]


def test_endpoint_does_not_receive_earlier_events(walk: Walk):
    walk.subscribe("standard", events=[])
    walk.emit()
    walk.subscribe("standard")
    walk.wait(seconds=60)
    assert walk.requests == 0


@pytest.mark.parametrize("status", [429, 503, 500, 404, 302])
def test_a_retry_after_raises_the_wait_up_to_a_day(walk: Walk, status: int):
    """On any failure, the longer of the two delays applies, up to 24 hours, and the attempt uses a step."""
    walk.subscribe("standard", {"jitter_kind": "none"})
    walk.consumer.answer(busy(status, "1"), busy(status, "1200"), busy(status, "1000000000"), OOPS)
    attempts = walk.play(walk.emit()[0])
    assert planned(attempts) == [30, 1200, 86_400, 1800]


def test_logs_omit_payload_and_query(walk: Walk, caplog: pytest.LogCaptureFixture):
    """Logs contain IDs, codes and numbers, but never the payload or the URL's query string."""
    walk.subscribe("standard", {"waits": []}, url=f"{walk.consumer.url}/T1?token=S3CRET")
    walk.consumer.always = OOPS
    with caplog.at_level(logging.DEBUG):
        (delivery,) = walk.emit(data={"card": "4111-1111"})
    (line,) = endings(caplog.records)
    assert delivery.public_id in line
    assert "S3CRET" not in caplog.text
    assert "4111-1111" not in caplog.text


def test_duplicate_wakeup_does_not_resend(walk: Walk):
    endpoint = walk.subscribe("standard")
    walk.emit()
    for _ in range(3):
        EndpointState.objects.update(next_at=now())
        walk.wait(seconds=40)
    assert (walk.requests, Delivery.objects.get(endpoint=endpoint).attempts) == (1, 1)
