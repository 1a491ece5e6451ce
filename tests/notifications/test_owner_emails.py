"""An endpoint's owner gets one email for each stage of an incident."""

import threading
import time
from datetime import timedelta
from smtplib import SMTPRecipientsRefused
from unittest.mock import patch

import pytest
from django.core import mail
from django.core.checks import run_checks
from django.core.mail.backends.locmem import EmailBackend
from django.db import connection, transaction
from django.utils import timezone

from tests.portal.layouts import override_templates
from tests.support.pipeline.driving import in_threads, run_pipeline
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import clock, receiver
from tests.support.pipeline.receiver import reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit, endpoints, tasks
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable, pause
from webhooks_app.actions.python_caller import SYSTEM_ACTOR
from webhooks_app.models import Delivery, Incident
from webhooks_app.notifications import OwnerContact, incidents
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.notifications.thread import send_notifications, thread

__all__ = ["clock", "receiver"]

pytestmark = pytest.mark.django_db(transaction=True)

CONTACTS = {}


def get_contact(endpoint):
    return CONTACTS[endpoint.tenant_id]


@pytest.fixture(autouse=True)
def _enable_emails(network, monkeypatch, receiver):
    monkeypatch.setitem(CONTACTS, "acme", ["it@acme.example"])
    network(OWNER_EMAILS=f"{__name__}.get_contact", SITE_URL="https://shop.example", UNPROVEN_RATE_LIMIT=None)


@pytest.fixture
def endpoint():
    return EndpointFactory(
        tenant_id="acme", description="Orders", created_at=timezone.now() - timedelta(days=1)
    )


@pytest.fixture
def send(receiver, clock):
    """Return a function that emits events for an endpoint that responds with the given status."""

    def emit_events(endpoint, status, count=1):
        clock.advance(seconds=1)
        receiver.always(endpoint, reply(status))
        with transaction.atomic():
            for number in range(count):
                emit("order.paid", {"order": number}, tenant=endpoint.tenant_id)
        run_pipeline()

    return emit_events


@pytest.fixture
def subjects_after(clock):
    """Return a function that advances the clock and returns the subjects of the new emails."""

    def advance(**duration):
        mail.outbox.clear()
        clock.advance(**duration)
        send_owner_emails()
        send_owner_emails()
        return [message.subject for message in mail.outbox]

    return advance


def test_each_stage_is_sent_once(endpoint, send, subjects_after):
    send(endpoint, 500, count=60)
    assert subjects_after(minutes=14) == []
    assert subjects_after(minutes=2) == ["Endpoint is failing: Orders"]
    [message] = mail.outbox
    assert message.to == ["it@acme.example"]
    assert "Cause: Your server returned 500 Internal Server Error.\n" in message.body
    assert "Missed events: 0\nEvents waiting to be sent: 60\n" in message.body
    assert message.body.endswith(f"https://shop.example/portal/{endpoint.public_id}/\n")
    assert subjects_after(hours=11) == []
    assert subjects_after(hours=1) == ["Endpoint will be disabled: Orders"]
    assert subjects_after(hours=12) == []
    run_pipeline()
    assert subjects_after(minutes=1) == ["Endpoint was disabled: Orders"]
    enable(SYSTEM_ACTOR, endpoint)
    assert subjects_after(minutes=1) == []
    send(endpoint, 200)
    assert subjects_after(minutes=1) == ["Endpoint is working again: Orders"]
    assert "Cause: Your server returned 500" in mail.outbox[0].body
    send(endpoint, 401)
    assert subjects_after(minutes=16) == ["Endpoint is failing: Orders"]


def test_events_emitted_while_disabled_count_as_missed(endpoint, send, subjects_after):
    send(endpoint, 410)
    send(endpoint, 410, count=2)
    assert subjects_after(minutes=1) == ["Endpoint was disabled: Orders"]
    assert "because the server returned 410 Gone" in mail.outbox[0].body
    assert "Missed events: 3\n" in mail.outbox[0].body


def test_endpoint_that_is_disabled_again_is_reported_again(endpoint, send, subjects_after):
    for _ in range(2):
        send(endpoint, 410)
        assert subjects_after(minutes=1) == ["Endpoint was disabled: Orders"]
        enable(SYSTEM_ACTOR, endpoint)


def test_failure_after_a_passing_test_is_reported_again(endpoint, send, subjects_after, receiver):
    send(endpoint, 500)
    assert subjects_after(minutes=16) == ["Endpoint is failing: Orders"]
    Delivery.objects.update(state="exhausted", due_at=None)
    assert subjects_after(minutes=1) == []
    receiver.always(endpoint, reply(200))
    assert not endpoints.test(endpoint).error
    assert subjects_after(days=7) == []
    send(endpoint, 500)
    assert subjects_after(minutes=16) == ["Endpoint is failing: Orders"]
    assert subjects_after(hours=1) == []


def test_passing_test_amid_failures_does_not_repeat_the_email(
    endpoint, send, subjects_after, receiver, clock
):
    send(endpoint, 500)
    assert subjects_after(minutes=16) == ["Endpoint is failing: Orders"]
    clock.advance(seconds=1)
    receiver.always(endpoint, reply(200))
    assert not endpoints.test(endpoint).error
    send(endpoint, 500)
    assert subjects_after(minutes=20) == []


def test_passing_test_of_a_disabled_endpoint_sends_nothing(endpoint, send, subjects_after, receiver, clock):
    send(endpoint, 410)
    assert len(subjects_after(minutes=1)) == 1
    clock.advance(seconds=1)
    receiver.always(endpoint, reply(200))
    assert not endpoints.test(endpoint).error
    assert subjects_after(minutes=1) == subjects_after(minutes=20) == []


def test_frequent_tests_do_not_repeat_a_warning(endpoint, send, subjects_after, receiver, clock):
    send(endpoint, 500, count=60)
    assert subjects_after(hours=13) == ["Endpoint will be disabled: Orders"]
    for _ in range(3):
        clock.advance(seconds=1)
        receiver.always(endpoint, reply(200))
        assert not endpoints.test(endpoint).error
        send(endpoint, 500)
        assert subjects_after(minutes=10) == []


def test_brief_outage_sends_nothing(endpoint, send, subjects_after):
    send(endpoint, 500)
    assert subjects_after(minutes=5) == []
    send(endpoint, 200)
    assert subjects_after(hours=1) == []
    assert not Incident.objects.exists()


@pytest.mark.parametrize("action", [pause, disable, delete_endpoint])
def test_manual_changes_send_nothing(action, endpoint, send, subjects_after):
    send(endpoint, 500)
    action(SYSTEM_ACTOR, endpoint)
    assert subjects_after(hours=1) == []


def test_emails_are_opt_in_and_skip_old_failures(endpoint, send, subjects_after, network):
    network(OWNER_EMAILS=None)
    send(endpoint, 410)
    assert subjects_after(hours=1) == []
    network(OWNER_EMAILS=f"{__name__}.get_contact")
    assert subjects_after(days=3) == []


def test_incidents_with_nothing_due_do_not_use_up_the_time(endpoint, send, subjects_after, monkeypatch):
    send(endpoint, 500)
    assert len(subjects_after(minutes=16)) == 1
    monkeypatch.setitem(CONTACTS, "late", ["it@late.example"])
    send(EndpointFactory(tenant_id="late"), 410)
    get_due_stage = incidents.get_due_stage
    monkeypatch.setattr(
        incidents, "get_due_stage", lambda *args, **kwargs: time.sleep(0.2) or get_due_stage(*args, **kwargs)
    )
    monkeypatch.setattr("webhooks_app.notifications.thread.MAX_EMAIL_SECONDS", 0.1)
    send_notifications()
    assert mail.outbox[-1].to == ["it@late.example"]


def test_concurrent_workers_send_one_email(endpoint, send):
    if connection.vendor != "postgresql":
        pytest.skip("needs PostgreSQL")
    send(endpoint, 410)
    in_threads(*[send_owner_emails] * 6)
    assert len(mail.outbox) == 1


def test_error_for_one_tenant_is_retried_and_does_not_block_others(
    endpoint, send, subjects_after, monkeypatch, caplog
):
    send(EndpointFactory(tenant_id="birch", description="Stock"), 410)
    send(endpoint, 410)
    assert subjects_after(minutes=1) == ["Endpoint was disabled: Orders"]
    assert "KeyError: 'birch'" in caplog.text
    monkeypatch.setitem(CONTACTS, "birch", "it@birch.example")
    assert subjects_after(minutes=6) == ["Endpoint was disabled: Stock"]
    assert mail.outbox[0].to == ["it@birch.example"]


def test_hanging_mail_server_blocks_neither_the_task_nor_deliveries(
    endpoint, send, subjects_after, monkeypatch, caplog
):
    connected, released = threading.Event(), threading.Event()

    def hang(backend, messages):
        connected.set()
        released.wait(TIMEOUT_SECONDS)
        raise TimeoutError("password hunter2")

    send(endpoint, 410)
    with monkeypatch.context() as patch:
        patch.setattr(EmailBackend, "send_messages", hang)
        tasks.alert.push_request(called_directly=False)
        try:
            tasks.alert.run()
            assert connected.wait(TIMEOUT_SECONDS)
            send(EndpointFactory(tenant_id="birch"), 200)
            assert Delivery.objects.filter(state="delivered").count() == 1
        finally:
            tasks.alert.pop_request()
            released.set()
            thread.present.stop()
            assert thread.present.join(TIMEOUT_SECONDS)
    assert "TimeoutError" in caplog.text
    assert "hunter2" not in caplog.text
    assert subjects_after(minutes=6) == ["Endpoint was disabled: Orders"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "is_retried"),
    [
        ((550, b"5.1.1 <it@acme.example>: Recipient address rejected: User unknown"), False),
        ((450, b"4.2.0 Greylisted"), True),
        ((554, b"5.7.1 Relay access denied"), True),
    ],
)
def test_unknown_address_is_not_retried(endpoint, send, subjects_after, response, is_retried):
    send(endpoint, 410)
    error = SMTPRecipientsRefused({"it@acme.example": response})
    with patch.object(EmailBackend, "send_messages", side_effect=error):
        subjects_after(minutes=1)
    assert subjects_after(minutes=6) == (["Endpoint was disabled: Orders"] if is_retried else [])


@pytest.mark.parametrize("contact", [None, [], ["", None, " "], OwnerContact([])])
def test_owner_without_an_address_gets_nothing(contact, endpoint, send, subjects_after, caplog):
    CONTACTS["acme"] = contact
    send(endpoint, 410)
    assert subjects_after(minutes=1) == []
    assert "Could not email" not in caplog.text


def test_contact_chooses_language_and_link(endpoint, send, subjects_after):
    url = "https://app.example/hooks?a=1&b=2"
    CONTACTS["acme"] = OwnerContact([" it@acme.example\n", "it@acme.example"], language="de", portal_url=url)
    send(endpoint, 410)
    subjects_after(minutes=1)
    [message] = mail.outbox
    assert message.to == ["it@acme.example"]
    assert "Ihr Server" in message.body
    assert message.subject.startswith("Endpunkt wurde deaktiviert")
    assert message.body.startswith("Ihr Endpunkt wurde wegen der Serverantwort 410 Gone deaktiviert.")
    assert message.body.endswith(url + "\n")


@pytest.mark.parametrize("description", ["R&D <b>\r\nBcc: x@y.example", ""])
def test_description_stays_text_and_url_is_omitted(description, send, subjects_after, settings):
    settings.TEMPLATES = []
    send(
        EndpointFactory(
            tenant_id="acme", description=description, url="https://acme.example/S3CRET?k=S3CRET"
        ),
        410,
    )
    [subject] = subjects_after(minutes=1)
    assert subject.startswith(f"Endpoint was disabled: {description[:7] or 'acme.example'}")
    assert mail.outbox[0].message()["Bcc"] is None
    assert "S3CRET" not in subject + mail.outbox[0].body


def test_project_overrides_templates(endpoint, send, subjects_after, settings, tmp_path):
    directory = tmp_path / "webhooks_app" / "email"
    directory.mkdir(parents=True)
    (directory / "subject.txt").write_text("[Shop]\n{{ stage }}")
    (directory / "disabled.html").write_text("<p>{{ missed_count }}</p>")
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [tmp_path]}]
    send(endpoint, 410)
    assert subjects_after(minutes=1) == ["[Shop] disabled"]
    assert mail.outbox[0].alternatives == [("<p>1</p>", "text/html")]


@pytest.mark.parametrize(("footer", "end"), [(None, "\nR&D Pay\n"), ("Regards", "\nRegards\n")])
def test_emails_name_the_product(endpoint, send, subjects_after, settings, tmp_path, footer, end):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PRODUCT_NAME": "R&D Pay"}
    if footer:
        text = f'{{% extends "webhooks_app/email/base.txt" %}}{{% block footer %}}{footer}{{% endblock %}}'
        override_templates(settings, tmp_path, {"email/base.txt": text})
    send(endpoint, 410)
    assert subjects_after(minutes=1) == ["[R&D Pay] Endpoint was disabled: Orders"]
    assert mail.outbox[0].body.endswith(end)


def test_system_check_reports_a_wrong_path(network):
    network(OWNER_EMAILS="shop.missing")
    assert any("OWNER_EMAILS" in each.msg and each.is_serious() for each in run_checks(tags=["webhooks"]))
