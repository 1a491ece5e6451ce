"""The demo's receiver verifies signatures and simulates failures."""

import http.client
import json
import socket
import ssl
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme
from standardwebhooks import Webhook

from project.demo.environment import free_ports
from project.demo.receiver import ReceivedRequest, Receiver

HOST = "hooks.acme.localhost"
SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
BODY = json.dumps({"type": "order.paid", "data": {"order": 1}})


def headers(*, number: int = 1, secret: str = SECRET, event: str = "evt_1") -> dict[str, str]:
    """Return the headers of a signed message."""
    now = datetime.now(UTC)
    return {
        "webhook-id": event,
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": Webhook(secret).sign(event, now, BODY),
        "webhook-attempt": str(number),
    }


@pytest.fixture
def seen() -> list[ReceivedRequest]:
    """The requests that the receiver reported."""
    return []


@pytest.fixture
def authority() -> trustme.CA:
    """A certificate authority."""
    return trustme.CA()


@pytest.fixture
def receiver(tmp_path: Path, authority: trustme.CA, seen: list[ReceivedRequest]) -> Iterator[Receiver]:
    """A receiver that knows one customer."""
    certificate = tmp_path / "customers.pem"
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(str(certificate))
    _, port, dead_port = free_ports(0)
    instance = Receiver(port, dead_port, certificate, seen.append)
    instance.secrets[HOST] = SECRET
    instance.start()
    yield instance
    instance.stop()


def test_a_signed_message_is_accepted(receiver: Receiver, seen: list[ReceivedRequest]) -> None:
    assert receiver.handle(HOST, headers(), BODY.encode()) == 200
    assert seen == receiver.requests() == [ReceivedRequest(HOST, json.loads(BODY), 1, True, 200)]


@pytest.mark.slow
@pytest.mark.parametrize("body", [BODY.replace("1", "2").encode(), b"", b"\xff"])
def test_modified_body_is_rejected(receiver: Receiver, body: bytes) -> None:
    assert receiver.handle(HOST, headers(), body) == 401
    assert not receiver.requests()[0].verified


def test_wrong_secret_wrong_host_and_missing_signature_are_rejected(receiver: Receiver) -> None:
    assert receiver.handle(HOST, headers(secret="whsec_" + "A" * 32), BODY.encode()) == 401
    assert receiver.handle("hooks.birch.localhost", headers(), BODY.encode()) == 401
    assert receiver.handle(HOST, {}, BODY.encode()) == 401
    assert receiver.handle(HOST, {**headers(), "webhook-timestamp": "1"}, BODY.encode()) == 401


def test_failures_per_event(receiver: Receiver) -> None:
    receiver.configure_failures(HOST, failures_per_event=2)
    for event in ("evt_1", "evt_2"):
        responses = [
            receiver.handle(HOST, headers(number=each, event=event), BODY.encode()) for each in (1, 2, 3)
        ]
        assert responses == [503, 503, 200]


def test_initial_failures(receiver: Receiver) -> None:
    receiver.configure_failures(HOST, initial_failures=1)
    responses = [receiver.handle(HOST, headers(event=each), BODY.encode()) for each in ("evt_1", "evt_2")]
    assert responses == [503, 200]


def test_requests_fail_during_an_outage(receiver: Receiver, seen: list[ReceivedRequest]) -> None:
    receiver.start_outage(HOST)
    responses = [receiver.handle(HOST, headers(), BODY.encode()) for _ in range(2)]
    receiver.end_outage(HOST)
    responses += [receiver.handle(HOST, headers(), BODY.encode()) for _ in range(2)]
    assert responses == [503, 503, 200, 200]
    assert [each.ends_outage for each in seen] == [False, False, True, False]


def test_dead_port_refuses_connections_until_opened(receiver: Receiver) -> None:
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", receiver.dead_port), timeout=5)
    receiver.open_dead_port()
    socket.create_connection(("127.0.0.1", receiver.dead_port), timeout=5).close()


def test_it_listens_on_loopback_with_its_certificate(receiver: Receiver, authority: trustme.CA) -> None:
    context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
    port = receiver.port
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=5, context=context)
    connection.sock = context.wrap_socket(
        socket.create_connection(("127.0.0.1", port), timeout=5), server_hostname=HOST
    )
    for number in (1, 2):
        connection.request("POST", "/orders", BODY, {**headers(number=number), "Host": f"{HOST}:{port}"})
        reply = connection.getresponse()
        reply.read()
        assert reply.status == 200
    connection.close()
    assert [each.attempt for each in receiver.requests()] == [1, 2]
