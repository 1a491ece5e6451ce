"""`webhooks_isolate_copy` discards production's contacts without using them. See also `tests/manual`."""

from base64 import b64encode
from unittest.mock import Mock

import pytest
from django.utils import timezone

from tests.support.actions.builders import leased, make_delivery, make_endpoint
from tests.support.commands import run
from webhooks_app.actions import isolate
from webhooks_app.db.locks import SWEEP_LOCK
from webhooks_app.models import (
    AuditEntry,
    DeferredEmail,
    Delivery,
    Endpoint,
    EndpointSecret,
    Event,
    InboundEvent,
    ListenerCall,
    PipelineLock,
    TopicSubscription,
)
from webhooks_app.pipeline.reporting import announce
from webhooks_app.topics import reading

pytestmark = pytest.mark.django_db

COMMAND = "webhooks_isolate_copy"


@pytest.fixture(autouse=True)
def _copy(settings, network):
    """Fill the database as production would, and then switch to the copy's master key."""
    now = timezone.now()
    make_delivery(make_endpoint(), **leased())
    make_delivery(make_endpoint(tenant_id=None))
    TopicSubscription.objects.create(
        public_id="sub_1",
        url="redis://127.0.0.1/0",
        owner="node",
        next_at=now,
        created_at=now,
        updated_at=now,
    )
    DeferredEmail.objects.create(recipients=["a@example.com"], content={}, created_at=now, due_at=now)
    ListenerCall.objects.create(listener="shop.notify", event_id="evt_1", endpoint_count=1, created_at=now)
    InboundEvent.objects.create(provider="stripe", event_id="1", type="charge.failed")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [b64encode(b"c" * 32).decode()]}


def confirm():
    return run(COMMAND, "--confirm", isolate.get_database_name())


def test_everything_is_discarded_without_contact_or_failure(monkeypatch, django_capture_on_commit_callbacks):
    remove_from_broker = Mock()
    report_failures = Mock()
    monkeypatch.setattr(reading, "remove_from_broker", remove_from_broker)
    monkeypatch.setattr(announce, "report_failed_deliveries", report_failures)
    counts = "Endpoints: 2\nTopic subscriptions: 1\nUnsent emails: 1\nUnhandled inbound events: 1\n"
    assert run(COMMAND).out.startswith(counts)

    with django_capture_on_commit_callbacks(execute=True):
        assert confirm().out.startswith(counts)

    for model in (TopicSubscription, DeferredEmail, EndpointSecret, ListenerCall):
        assert not model.objects.exists()
    assert not Endpoint.objects.filter(deleted_at=None).exists()
    assert InboundEvent.objects.get().state == "ignored"
    assert set(Delivery.objects.values_list("state", flat=True)) == {"cancelled"}
    assert not Event.objects.filter(type__startswith="webhook.").exists()
    assert not remove_from_broker.called
    assert not any(call.args[0] for call in report_failures.call_args_list)
    assert AuditEntry.objects.get(action="installation.copy_isolated").details["endpoints"] == 2
    assert confirm().out.startswith("Endpoints: 0\n")


def test_one_readable_secret_is_enough_to_reject_the_command():
    added = make_endpoint()
    assert added.public_id in confirm().fault
    assert not isolate.is_isolated_copy()


@pytest.mark.parametrize(("age", "next_sweep_in"), [(0, 1), (0, 75), (70, 5)])
@pytest.mark.parametrize("is_running", [True, False])
def test_a_new_sweep_shows_a_running_worker_but_a_copied_one_does_not(
    monkeypatch, is_running, age, next_sweep_in
):
    now = int(timezone.now().timestamp())
    PipelineLock.objects.update_or_create(name=SWEEP_LOCK, defaults={"value": now - age})
    clock = Mock(monotonic=Mock(side_effect=range(100)))

    def sleep(_):
        if is_running and clock.monotonic.call_count > next_sweep_in:
            PipelineLock.objects.filter(name=SWEEP_LOCK).update(value=now + next_sweep_in)

    clock.sleep = sleep
    monkeypatch.setattr(isolate, "time", clock)

    assert ("a worker is using this database" in confirm().fault) == is_running
    assert TopicSubscription.objects.exists() == is_running
