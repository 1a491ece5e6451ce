"""Each cause is reported once per channel, and transient failures cause no alert."""

import json
import logging
import socket
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.core import mail

from tests.support.pipeline.driving import committed, in_threads, run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import Clock, clock, receiver
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app import beat_schedule, tasks
from webhooks_app.actions.endpoints.lifecycle import disable, pause, resume
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Alert, OutboxEntry
from webhooks_app.ops.alerts.sending import CLAIM_DURATION, send_alerts
from webhooks_app.worker import sweep

from .alerting import CHAT, OPERATOR, chat, pass_by, wanted, webhooks

__all__ = ["chat", "clock", "pass_by", "receiver", "wanted"]

pytestmark = committed


def chat_messages(chat: Receiver) -> list[str]:
    return [json.loads(request.body)["text"].replace("\u200b", "") for request in chat.requests]


@pytest.mark.slow
def test_endpoints_of_one_customer_share_an_alert(
    receiver: Receiver, pass_by: Callable[..., None], network: Callable[..., None]
) -> None:
    network(SITE_URL="https://shop.example/")
    webhooks(40, receiver)
    pass_by(14)
    assert mail.outbox == []
    pass_by(30, step=5)
    [message] = mail.outbox
    assert message.subject == "acme's server returned 500 Internal Server Error."
    assert message.to == ["ops@example.com"]
    assert "40 endpoints have failed since 20" in message.body
    assert "40 events waiting, 0 events no longer being retried. The receiver must fix this: " in message.body
    assert message.body.endswith("\n\nhttps://shop.example/admin/webhooks_app/")


@pytest.mark.slow
@pytest.mark.parametrize("tenant_id", ["2", "0b9f3c1e-7a52-4d6b-9c3e-5f1a2b3c4d5e"])
def test_customer_without_a_name_is_called_a_customer(receiver, pass_by, tenant_id):
    webhooks(1, receiver, tenant_id=tenant_id)
    pass_by(20, step=5)
    assert mail.outbox[0].subject == f"Customer {tenant_id}'s server returned 500 Internal Server Error."


@pytest.mark.slow
def test_widespread_outage_sends_few_messages(receiver: Receiver, pass_by: Callable[..., None]) -> None:
    """This simulates an outage of a hosting provider."""
    for number in range(6):
        webhooks(1, receiver, tenant_id=f"customer-{number}")
        pass_by(2)
    pass_by(30, step=2)
    assert len(mail.outbox) == 2
    assert mail.outbox[1].subject.endswith("And 4 more")
    messages = "".join(each.body for each in mail.outbox)
    assert all(f"customer-{number}'s server returned 500" in messages for number in range(6))


@pytest.mark.slow
def test_transient_failure_sends_no_alert(receiver: Receiver, pass_by: Callable[..., None]) -> None:
    [row] = webhooks(1, receiver, reply(200))
    receiver.script(row, *[reply(503)] * 3)
    pass_by(20)
    assert mail.outbox == []
    assert not Alert.objects.exists()


@pytest.mark.slow
def test_resolution_is_reported(receiver: Receiver, pass_by: Callable[..., None]) -> None:
    rows = webhooks(3, receiver)
    pass_by(20, step=5)
    for row in rows:
        receiver.always(row, reply(200))
    pass_by(60, step=5)
    [_, message] = mail.outbox
    assert message.subject.startswith("acme: endpoints have been working again since 20")
    assert "The endpoints missed no events." in message.body
    assert not Alert.objects.exists()


@pytest.mark.slow
def test_resolution_includes_missed_events(receiver: Receiver, pass_by: Callable[..., None]) -> None:
    [row] = webhooks(1, receiver, policy="strict")
    pass_by(20, step=5)
    receiver.script(row, reply(404), reply(404))
    waiting(row, 2)
    run_pipeline()
    receiver.always(row, reply(200))
    waiting(row)
    pass_by(40, step=5)
    assert "The endpoints missed 2 events. Start a recovery" in "".join(each.body for each in mail.outbox)


@pytest.mark.slow
def test_failures_without_an_attempt_share_one_alert(
    receiver: Receiver, pass_by: Callable[..., None]
) -> None:
    """Their webhook was disabled, or they expired while it was paused."""
    row, held = (EndpointFactory(tenant_id=name) for name in ("acme", "umbrella"))
    waiting(held, 5, expires_at=db_now("default") + timedelta(minutes=2))
    pause(OPERATOR, held)
    waiting(row, 7)
    disable(OPERATOR, row)
    pass_by(5)
    resume(OPERATOR, held)
    pass_by(40, step=5)
    assert receiver.requests == []
    body = "".join(each.body for each in mail.outbox)
    assert "acme: 7 events could not be delivered and will not be retried (since 20" in body
    assert "The endpoint is disabled. You can fix this: Enable the endpoint." in body
    assert "umbrella: 5 events could not be delivered and will not be retried (since 20" in body
    assert "The events expired before they could be sent." in body
    assert len(mail.outbox) == 2


def test_gone_endpoint_is_reported_with_the_reason(receiver: Receiver, pass_by: Callable[..., None]) -> None:
    webhooks(1, receiver, reply(410))
    pass_by(20, step=4)
    [message] = mail.outbox
    assert message.subject.startswith(
        "acme: 1 event could not be delivered and will not be retried (since 20"
    )
    assert "acme's server reported that this URL no longer exists (410 Gone)." in message.body


@pytest.mark.slow
def test_ongoing_failures_are_reported_once_a_day(
    receiver: Receiver, pass_by: Callable[..., None], clock: Clock
) -> None:
    [row] = webhooks(1, receiver, policy="strict")
    receiver.always(row, reply(200))
    for _ in range(5):
        receiver.script(row, reply(400), reply(200))
        waiting(row, 2)
        pass_by(16, step=4)
    assert len(mail.outbox) == 1
    clock.advance(days=1)
    pass_by(2)
    assert len(mail.outbox) == 2
    assert "4 events could not be delivered" in mail.outbox[1].subject


@pytest.mark.slow
def test_internal_problems_are_reported(receiver: Receiver, pass_by: Callable[..., None]) -> None:
    entry = waiting(EndpointFactory())[0].event
    OutboxEntry.objects.filter(event_id=entry.public_id).update(
        dispatched_at=None, set_aside_at=db_now("default")
    )
    pass_by(40, step=5)
    [message] = mail.outbox
    assert message.subject.startswith("Outbox default: events quarantined after three failed fan-outs: 1")
    assert "fix the cause, then retry the outbox entries" in message.body
    OutboxEntry.objects.update(dispatched_at=db_now("default"))
    pass_by(20, step=5)
    assert mail.outbox[1].subject == "Outbox default: resolved."


def test_stopped_sweep_is_stored_under_the_cause_of_earlier_versions(
    clock: Clock, pass_by: Callable[..., None]
) -> None:
    for _ in range(4):
        clock.advance(minutes=6)
        send_alerts()
    assert [message.subject for message in mail.outbox] == ["Periodic sweep: no worker has run it yet."]
    assert Alert.objects.get().cause == "check_tick tick"
    pass_by(20, step=5)
    assert mail.outbox[1].subject == "Periodic sweep: resolved."


@pytest.mark.slow
def test_chat_receives_alerts_without_leaking_its_url(
    receiver: Receiver,
    chat: Receiver,
    pass_by: Callable[..., None],
    network: Callable[..., None],
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG)
    network(ALERT_SECRET_URL=CHAT.url)
    chat.always(CHAT, reply(404))
    webhooks(2, receiver)
    pass_by(20, step=5)
    assert "Could not send an alert by chat (ChatDeliveryError)" in caplog.text
    chat.always(CHAT, reply(200))
    pass_by(30, step=5)
    assert "S3CRET" not in caplog.text
    assert len(mail.outbox) == 1
    messages = chat_messages(chat)
    assert len(messages) == 2  # One request was rejected and one accepted.
    assert messages[1].startswith(
        "acme's server returned 500 Internal Server Error.\n2 endpoints have failed since"
    )


@pytest.mark.slow
def test_alert_is_retried_after_an_email_failure(
    receiver: Receiver, pass_by: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    webhooks(2, receiver)
    with monkeypatch.context() as patch:
        patch.setattr(mail, "EmailMessage", fail)
        pass_by(60, step=5)
    pass_by(5, step=5)
    assert len(mail.outbox) == 1


def fail(*_: Any, **__: Any) -> None:
    raise OSError("password S3CRET is wrong")


def test_unresponsive_mail_server_times_out(
    receiver: Receiver,
    pass_by: Callable[..., None],
    settings: Any,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """By default, Django would wait indefinitely."""
    monkeypatch.setattr("webhooks_app.ops.alerts.emails.TIMEOUT_SECONDS", 0.1)
    webhooks(1, receiver)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host, port = silent.getsockname()
        smtp = "django.core.mail.backends.smtp.EmailBackend"
        settings.MAILERS = {"default": {"BACKEND": smtp, "OPTIONS": {"host": host, "port": port}}}
        pass_by(20, step=5)
    assert caplog.text.count("Could not send an alert by mail") == 1


@pytest.mark.slow
def test_alert_is_resent_if_the_worker_dies_before_recording_it(
    receiver: Receiver, pass_by: Callable[..., None], monkeypatch: pytest.MonkeyPatch, clock: Clock
) -> None:
    webhooks(2, receiver)
    with monkeypatch.context() as patch:
        patch.setattr("webhooks_app.ops.alerts.sending._release_claim", fail)
        with pytest.raises(OSError, match="S3CRET"):
            pass_by(20, step=5)
    assert len(mail.outbox) == 1
    pass_by(int(CLAIM_DURATION.total_seconds() / 60) - 1)
    assert len(mail.outbox) == 1
    pass_by(20, step=5)
    assert len(mail.outbox) == 2


@pytest.mark.slow
def test_concurrent_workers_send_one_alert(
    receiver: Receiver, pass_by: Callable[..., None], clock: Clock
) -> None:
    webhooks(2, receiver)
    pass_by(10, step=5)
    for _ in range(4):
        clock.advance(minutes=5)
        sweep.run_sweep("default")
        run_pipeline()
        in_threads(*[send_alerts] * 4)
    assert len(mail.outbox) == 1


def test_alerts_are_disabled_by_default(
    receiver: Receiver, pass_by: Callable[..., None], network: Callable[..., None]
) -> None:
    network(ALERT_EMAILS=[])
    webhooks(1, receiver)
    pass_by(20, step=5)
    assert mail.outbox == []
    assert not Alert.objects.exists()


def test_beat_schedules_alerts_every_minute(
    receiver: Receiver, pass_by: Callable[..., None], clock: Clock
) -> None:
    entry = beat_schedule(queue="mine")["webhooks-alert"]
    assert (entry["task"], entry["schedule"], entry["options"]["queue"]) == (tasks.alert.name, 60.0, "mine")
    webhooks(1, receiver)
    pass_by(15, step=5)
    clock.advance(minutes=5)
    tasks.alert()
    assert len(mail.outbox) == 1
