"""Replay, resend, recovery and cancellation under every policy."""

import json
from datetime import timedelta
from typing import Any

import pytest
import standardwebhooks

from tests.conformance.driving import SECRET, now
from tests.conformance.simulation import (
    EVERY_POLICY,
    OK,
    SERVER_ERROR,
    Simulation,
    attempts_of,
    get_retry_delays,
    offsets,
    states,
)
from tests.support.actions.builders import OPERATOR
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.core.retries.policies import PRESETS
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Delivery, EndpointState, Event
from webhooks_app.worker.jobs import run_jobs

NEW_ID = {"standard": False, "strict": False, "exponential": True, "quick": False}


def plain(simulation: Simulation, policy: str, **overrides: Any) -> None:
    """Create an endpoint without jitter, ordering or a breaker, using the standard format and signature."""
    given = {"jitter_kind": "none", "breaker": False, "auto_disable": False, **overrides}
    form = {"signing": ["v1"], "format": "envelope"}
    simulation.subscribe(policy, given, ordering="none", max_in_flight=100, **form)


def again(simulation: Simulation, delivery: Delivery, **values: Any) -> int:
    """Replay a delivery's event and run the pipeline."""
    event_id = delivery.event.public_id
    return simulation.act(
        lambda: replay(OPERATOR, simulation.endpoint, event_ids=[event_id], **values)
    ).queued


@EVERY_POLICY
def test_the_id_of_a_replay(simulation: Simulation, policy: str):
    """Depending on the policy, a replay keeps the message ID or gets a new one and is marked as a replay."""
    plain(simulation, policy)
    (delivery,) = simulation.emit()
    assert again(simulation, delivery) == 1
    first, second = simulation.consumer.requests
    payload = standardwebhooks.Webhook(SECRET).verify(second.body, second.headers)
    assert payload["data"] == json.loads(first.body)["data"]
    assert (second.headers["webhook-id"] != first.headers["webhook-id"]) is NEW_ID[policy]
    assert payload["id"] == second.headers["webhook-id"]
    if NEW_ID[policy]:
        assert payload["replay"]["original_event_id"] == first.headers["webhook-id"]
    else:
        assert (second.body, "replay" in payload) == (first.body, False)


@EVERY_POLICY
def test_replay_restarts_schedule(simulation: Simulation, policy: str):
    """The retry schedule restarts at the time of the replay. Attempt numbers continue."""
    plain(simulation, policy, waits=[10, 20])
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    once = simulation.run_schedule(delivery)
    assert (delivery.state, get_retry_delays(once)) == ("exhausted", [10, 20])
    simulation.clock.advance(days=5)
    again(simulation, delivery, webhook_id="same")
    both = simulation.run_schedule(delivery)
    assert (delivery.state, get_retry_delays(both)) == ("exhausted", [10, 20, 10, 20])
    assert [each.number for each in both] == [1, 2, 3, 4, 5, 6]
    assert [later - both[3].created_at.timestamp() < 35 for later in (both[5].created_at.timestamp(),)] == [
        True
    ]


@EVERY_POLICY
def test_replay_is_limited_by_retention(simulation: Simulation, policy: str):
    """The 30-day replay window starts at the event's time, not at the failure."""
    plain(simulation, policy)
    (delivery,) = simulation.emit()
    simulation.clock.advance(days=29, hours=23)
    assert again(simulation, delivery) == 1
    simulation.clock.advance(hours=2)
    assert again(simulation, delivery) == 0
    assert simulation.requests == 2


@EVERY_POLICY
def test_a_replay_to_a_disabled_endpoint_is_rejected(simulation: Simulation, policy: str):
    plain(simulation, policy)
    (delivery,) = simulation.emit()
    simulation.act(lambda: disable(OPERATOR, simulation.endpoint))
    with pytest.raises(Conflict) as refused:
        again(simulation, delivery)
    assert refused.value.code == "webhook_disabled"


@pytest.mark.parametrize(("policy", "refused"), [("strict", False), ("exponential", True)])
def test_a_replay_while_the_breaker_is_open(simulation: Simulation, policy: str, refused: bool):
    """Depending on the policy, the replay is rejected or held like any other delivery."""
    simulation.subscribe(policy)
    (delivery,) = simulation.emit()
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(30)
    assert simulation.breaker == "open"
    request_count = simulation.requests
    if refused:
        with pytest.raises(Conflict) as conflict:
            again(simulation, delivery)
        assert conflict.value.code == "breaker_open"
    else:
        assert again(simulation, delivery) == 1
    assert simulation.requests == request_count


@EVERY_POLICY
def test_a_resend_that_succeeds_ends_the_schedule(simulation: Simulation, policy: str):
    """A resend is one immediate attempt. Its success cancels the scheduled retries."""
    plain(simulation, policy)
    simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit()
    assert simulation.act(lambda: resend(OPERATOR, delivery)).trigger == "manual"
    simulation.wait(days=1)
    assert (states([delivery]), simulation.requests) == (["delivered"], 2)
    first, second = simulation.consumer.requests
    assert first.headers["webhook-id"] == second.headers["webhook-id"]


@EVERY_POLICY
def test_failed_resend_keeps_schedule(simulation: Simulation, policy: str):
    """A failed resend does not use a step of the retry schedule."""
    plain(simulation, policy, waits=[100, 200])
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    simulation.clock.advance(seconds=30)
    simulation.act(lambda: resend(OPERATOR, delivery))
    attempts = simulation.run_schedule(delivery)
    assert [each.trigger for each in attempts] == ["schedule", "manual", "schedule", "schedule"]
    assert [round(seconds / 10) for seconds in offsets(attempts)] == [0, 3, 10, 30]
    assert delivery.state == "exhausted"


@EVERY_POLICY
def test_resend_of_finished_delivery(simulation: Simulation, policy: str):
    """A failure keeps the final state, and a success marks the delivery as delivered."""
    plain(simulation, policy, waits=[])
    simulation.consumer.answer(SERVER_ERROR, SERVER_ERROR)
    (delivery,) = simulation.emit()
    for expected in ("exhausted", "delivered"):
        simulation.act(lambda: resend(OPERATOR, delivery))
        assert states([delivery]) == [expected]
    assert [each.status for each in attempts_of(delivery)] == ["dead", "failed", "succeeded"]


@EVERY_POLICY
def test_resend_bypasses_open_breaker_without_changing_it(simulation: Simulation, policy: str):
    """A manual attempt does not count as a probe."""
    simulation.subscribe(policy, ordering="none", max_in_flight=100)
    simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit()
    EndpointState.objects.update(breaker="open", probe_at=now() + timedelta(seconds=30))
    simulation.act(lambda: resend(OPERATOR, delivery))
    assert states([delivery]) == ["delivered"]
    expected = "open" if PRESETS[policy].breaker else "closed"
    assert simulation.breaker == expected


@EVERY_POLICY
def test_recover_missed_events(simulation: Simulation, policy: str):
    """Failed events and events from while the endpoint was disabled each get a new retry schedule."""
    plain(simulation, policy, waits=[])
    simulation.consumer.answer(SERVER_ERROR, OK)
    since = now() - timedelta(minutes=1)
    dead, delivered = simulation.emit(2)
    simulation.act(lambda: disable(OPERATOR, simulation.endpoint))
    simulation.emit(2)
    simulation.act(lambda: enable(OPERATOR, simulation.endpoint))
    simulation.act(lambda: recover(OPERATOR, simulation.endpoint, since=since))
    simulation.act(run_jobs)
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    assert (Delivery.objects.count(), simulation.requests) == (4, 5)
    assert [len(attempts_of(each)) for each in (dead, delivered)] == [2, 1]
    ids = {request.headers["webhook-id"] for request in simulation.consumer.requests}
    assert ids == set(Event.objects.filter(type="order.paid").values_list("public_id", flat=True))


@EVERY_POLICY
def test_cancel_pending_delivery(simulation: Simulation, policy: str):
    """The delivery becomes `cancelled`, is not attempted again, and can be replayed."""
    plain(simulation, policy)
    simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit()
    simulation.act(lambda: cancel(OPERATOR, delivery))
    simulation.wait(days=1)
    assert (states([delivery]), simulation.requests) == (["cancelled"], 1)
    again(simulation, delivery, webhook_id="same")
    assert (states([delivery]), simulation.requests) == (["delivered"], 2)
