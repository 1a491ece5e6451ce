"""The examples on delaying, canceling and debouncing events."""

import json
from types import SimpleNamespace

import pytest

from tests.support.pipeline.delays import OPERATOR, later
from tests.support.pipeline.driving import committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import cancel_event
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.exceptions import NotFound
from webhooks_app.models import OutboxEntry, Tenant
from webhooks_app.worker.jobs import run_jobs

pytestmark = [committed_in_both, pytest.mark.usefixtures("wait", "receiver")]


@pytest.fixture
def reminders(run_example):
    module = run_example("howto/delay-and-debounce.md", "def schedule_reminder")
    return run_example("howto/delay-and-debounce.md", "def convert_trial", after=module)


@pytest.fixture
def trial(reminders, wait):
    """A trial that ends in two weeks and has a reminder. Its conversion stores a row."""
    EndpointFactory(tenant_id="acme", events=["*"])
    trial = SimpleNamespace(
        pk=7, customer_id="acme", ends_at=later(days=14), convert=lambda: Tenant.objects.create(id="paying")
    )
    reminders.schedule_reminder(trial)
    wait(seconds=0)
    return trial


def test_conversion_cancels_the_reminder(reminders, trial, receiver, wait):
    reminders.convert_trial(trial)
    wait(seconds=0)
    wait(days=12)
    assert receiver.ids() == []


@pytest.mark.parametrize("cause", ["pruning", "erasure"])
def test_conversion_is_stored_after_the_reminder_has_gone(reminders, trial, wait, cause):
    event_id = OutboxEntry.objects.get().event_id
    wait(days=12)
    if cause == "pruning":
        wait(days=40)
        prune()
    else:
        erase(OPERATOR, tenant_id="acme")
        while run_jobs():
            pass
    with pytest.raises(NotFound):
        cancel_event(event_id, tenant="acme")
    assert cancel_event(event_id, tenant="acme", missing_ok=True) is False
    reminders.convert_trial(trial)
    assert Tenant.objects.filter(id="paying").exists()


def test_extended_trial_gets_another_reminder(reminders, trial, receiver, wait):
    cancel_event(OutboxEntry.objects.get().event_id, tenant="acme")
    trial.ends_at = later(days=21)
    reminders.schedule_reminder(trial)
    wait(seconds=0)
    wait(days=17)
    assert receiver.ids() == []
    wait(days=2)
    assert len(receiver.ids()) == 1


def test_debounced_endpoint_gets_the_newest_event_of_a_burst(run_example, deliver, receiver, wait):
    run_example("howto/delay-and-debounce.md", "quiet_seconds")
    for version in range(3):
        emit_for("acme", type="order.updated", subject="7", data={"version": version})
    assert deliver() == []
    wait(seconds=31)
    assert [json.loads(request.body)["data"] for request in receiver.requests] == [{"version": 2}]
