"""One bad recipient does not keep an email from the others. The tests use an SMTP server on loopback."""

import socketserver
import threading
from datetime import timedelta
from email import message_from_bytes, policy

import pytest
from django.core import mail
from django.db import transaction
from django.utils import timezone

from tests.support.pipeline.driving import run_pipeline
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver
from tests.support.pipeline.receiver import reply
from webhooks_app import emit, endpoints
from webhooks_app.models import Endpoint
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.alerts.sending import send_alerts

__all__ = ["clock", "receiver"]

pytestmark = pytest.mark.django_db(transaction=True)

GOOD, OTHER = "it@acme.example", "jane.doe@acme.example"
OWNERS = []


def get_owners(endpoint):
    return OWNERS


class Session(socketserver.StreamRequestHandler):
    def handle(self):
        accepted = []
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            response = "250 OK"
            if line.upper().startswith(b"RCPT"):
                address = line.decode().partition("<")[2].partition(">")[0]
                self.server.tried.append(address)
                response = self.server.responses.get(address, response)
                accepted += [address] if response.startswith("250") else []
            elif line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 continue\r\n")
                message = message_from_bytes(
                    b"".join(iter(self.rfile.readline, b".\r\n")), policy=policy.default
                )
                self.server.received += [(address, message) for address in accepted]
            elif line.upper().startswith(b"QUIT"):
                response = "221 bye"
            self.wfile.write(f"{response}\r\n".encode())


@pytest.fixture
def smtp(settings, monkeypatch):
    monkeypatch.setattr(mail.DNS_NAME, "_fqdn", "localhost", raising=False)
    with socketserver.TCPServer(("127.0.0.1", 0), Session) as server:
        server.responses, server.tried, server.received = {}, [], []
        host, port = server.server_address
        backend = "django.core.mail.backends.smtp.EmailBackend"
        settings.MAILERS = {"default": {"BACKEND": backend, "OPTIONS": {"host": host, "port": port}}}
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def start(network, receiver, clock):
    """Return a function that disables an endpoint, and returns a function that sends emails over time."""

    def disable_endpoint(audience, addresses, description="Orders"):
        OWNERS[:] = addresses
        if audience == "owners":
            network(OWNER_EMAILS=f"{__name__}.get_owners")
        else:
            network(ALERT_EMAILS=addresses)
        endpoint = EndpointFactory(
            tenant_id="acme", description=description, created_at=timezone.now() - timedelta(days=1)
        )
        receiver.always(endpoint, reply(410))
        with transaction.atomic():
            emit("order.paid", {}, tenant="acme")
        run_pipeline()
        wait(runs=2)

    def wait(runs=1, minutes=16):
        for _ in range(runs):
            clock.advance(minutes=minutes)
            send_owner_emails()
            send_alerts()

    disable_endpoint.wait = wait
    return disable_endpoint


def recipients(smtp):
    """Return who got the first email. Operators get a follow-up with another subject."""
    return [address for address, email in smtp.received if email["Subject"] == smtp.received[0][1]["Subject"]]


audiences = pytest.mark.parametrize("audience", ["owners", "operators"])


def test_malformed_addresses_are_skipped(smtp, start, caplog):
    malformed = [
        *("Doe, Jane <jane.doe@example.com>", "jane.doe@example.com.", "josé.doe@example.com", "jane.doe"),
        *("jane.doe@a.example; b@b.example", "jane.doe@a.example, b@b.example", "jane.doe@", "Jane <", 7),
        *("jane.doe@a.example\nBcc: b@b.example", "jane.doe@exa mple.com", "jane.doe@a..example"),
        *("jane.doe@a.example,", ", jane.doe@a.example", "Team: jane.doe@a.example;"),
    ]
    valid = ['"Doe, Jö" <jo@acme.example>', "Ann B. Lee <ann+x@bücher.example>", "root@mailhost"]
    start("owners", [*malformed, GOOD, *valid])
    assert recipients(smtp) == [GOOD, "jo@acme.example", "ann+x@xn--bcher-kva.example", "root@mailhost"]
    assert caplog.text.count("is not a valid email address") == len(malformed)
    assert ".doe" not in caplog.text


def test_unusual_character_in_a_name_does_not_stop_the_email(smtp, start):
    characters = "\x00\x0b\x0c\x1c\x1d\x1e\x7f\x85\u2028\u2029\ud800\udc80"
    names = [
        *(f"Jane{character}Doe" for character in characters),
        *(f'"Jane{character}Doe"' for character in characters),
        *(f"=?utf-8?q?Jane{encoded}Doe?=" for encoded in ("=0A", "=0D", "=E2=80=A8", "=C2=85", "=FF")),
        "J. =?utf-8?q?=E2=80=A8Doe?=",
    ]
    start("owners", [*(f"{name} <{OTHER}>" for name in names), GOOD])
    assert GOOD in recipients(smtp)


@pytest.mark.slow
@audiences
@pytest.mark.parametrize("others", [[], [GOOD]])
def test_permanent_rejection_is_logged_and_not_retried(audience, others, smtp, start, caplog):
    smtp.responses[OTHER] = f"550 Unrouteable address {OTHER}"
    start(audience, [OTHER, *others])
    start.wait(runs=4)
    assert (recipients(smtp), smtp.tried.count(OTHER)) == (others, 1 if audience == "owners" else 2)
    assert "j…@acme.example (550)" in caplog.text
    assert OTHER not in caplog.text


@pytest.mark.slow
@audiences
def test_only_the_deferred_recipient_is_retried(audience, smtp, start):
    smtp.responses[OTHER] = "450 4.2.0 Greylisted"
    start(audience, [GOOD, OTHER])
    start.wait()
    smtp.responses.clear()
    start.wait(runs=4)
    assert recipients(smtp) == [GOOD, OTHER]
    first, second = (
        sorted(message.get_content() for address, message in smtp.received if address == recipient)
        for recipient in (GOOD, OTHER)
    )
    assert first == second


@pytest.mark.slow
@pytest.mark.parametrize(("audience", "others"), [("owners", []), ("owners", [GOOD]), ("operators", [GOOD])])
def test_retries_end(audience, others, smtp, start, caplog):
    smtp.responses[OTHER] = "452 4.2.2 Mailbox full"
    start(audience, [OTHER, *others])
    start.wait(runs=3, minutes=9 * 60)
    smtp.tried.clear()
    start.wait(runs=3, minutes=60)
    assert (smtp.tried, recipients(smtp)) == ([], others)
    assert "is no longer retried" in caplog.text


@pytest.mark.parametrize("change", ["recovers", "is deleted"])
def test_outdated_email_is_not_retried(change, smtp, start, receiver):
    smtp.responses[OTHER] = "450 4.2.0 Greylisted"
    start("owners", [GOOD, OTHER])
    smtp.responses.clear()
    endpoint = Endpoint.objects.get()
    if change == "recovers":
        receiver.always(endpoint, reply(200))
        endpoints.update(endpoint, enabled=True)
        emit_for(endpoint)
        run_pipeline()
    else:
        endpoints.delete(endpoint)
    start.wait(runs=3)
    subjects = [message["Subject"] for address, message in smtp.received if address == OTHER]
    assert ["disabled" in subject for subject in subjects] == ([False] if change == "recovers" else [])


def test_encoded_word_in_a_subject_stays_text(smtp, start):
    start("owners", [GOOD], description="=?utf-8?q?a=0ABcc:_b=E2=80=AE?=")
    [(_, message)] = smtp.received
    assert message["Subject"].endswith("?utf-8?q?a=0ABcc:_b=E2=80=AE?=")
