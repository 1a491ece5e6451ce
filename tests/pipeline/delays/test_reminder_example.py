"""The guide's examples of a delayed event and its cancellation, as the page shows them."""

import re
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from tests.support.pipeline.delays import OPERATOR, later
from tests.support.pipeline.driving import committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import cancel_event
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.exceptions import NotFound
from webhooks_app.models import OutboxEntry, Tenant
from webhooks_app.pipeline.emitting import emit
from webhooks_app.runtime.logs import LogLimiter
from webhooks_app.worker.jobs import run_jobs

pytestmark = [committed_in_both, pytest.mark.usefixtures("wait")]
PAGE = (Path(__file__).parents[3] / "docs/howto/delay-and-debounce.md").read_text("utf-8")
REMIND, CONVERT = re.findall(r"(?s)```python\n(.*?)```", PAGE)[:2]


@pytest.fixture
def trial(wait):
    """A trial that ends in two weeks and has a reminder. Its conversion stores a row."""
    EndpointFactory(tenant_id="acme", events=["*"])
    trial = SimpleNamespace(pk=7, ends_at=later(days=14), convert=lambda: Tenant.objects.create(id="paying"))
    run(REMIND, trial)
    wait(seconds=0)
    return trial


def run(example, trial):
    exec(example, {"trial": trial, "account": "acme"})


def test_conversion_cancels_the_reminder(trial, receiver, wait):
    run(CONVERT, trial)
    wait(seconds=0)
    wait(days=12)
    assert receiver.ids() == []


@pytest.mark.parametrize("cause", ["pruning", "erasure"])
def test_conversion_is_stored_after_the_reminder_has_gone(trial, wait, cause):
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
    run(CONVERT, trial)
    assert Tenant.objects.filter(id="paying").exists()


def test_extended_trial_gets_another_reminder(trial, receiver, wait):
    cancel_event(OutboxEntry.objects.get().event_id, tenant="acme")
    trial.ends_at = later(days=21)
    run(REMIND, trial)
    wait(seconds=0)
    wait(days=17)
    assert receiver.ids() == []
    wait(days=2)
    assert len(receiver.ids()) == 1


@pytest.mark.parametrize("outbox", ["default", "second"])
@pytest.mark.parametrize(
    ("action", "hours", "warning"),
    [
        ("nothing", 2, ""),
        ("wait", 2, ""),
        ("cancel", 2, "was canceled"),
        ("nothing", 3, "has another deliver_at"),
        ("nothing", -1, "has another deliver_at"),
        ("wait", 9, "has another deliver_at"),
    ],
)
def test_warning_about_a_duplicate_that_changes_nothing(
    configure, wait, caplog, monkeypatch, outbox, action, hours, warning
):
    monkeypatch.setattr(emit, "_warnings", LogLimiter())
    configure(OUTBOX_DATABASES=["default", "second"])
    start = later().astimezone(ZoneInfo("Asia/Kolkata"))
    values = {"event_id": "reminder", "using": outbox}
    emit_for("acme", deliver_at=start + timedelta(hours=2), **values)
    wait(hours=5 if action == "wait" else 0)
    if action == "cancel":
        cancel_event("reminder", tenant="acme", using=outbox)
    (ref,) = emit_for("acme", deliver_at=start + timedelta(hours=hours), **values)
    assert not ref.created
    assert ("ignored as a duplicate" in caplog.text) == bool(warning)
    assert warning in caplog.text
