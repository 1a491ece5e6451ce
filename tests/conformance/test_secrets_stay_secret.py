"""A secret appears only in the response that creates it, never in storage, requests, pages or logs."""

import contextlib
import logging
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any

import pytest
from django.core.management import CommandError, call_command
from django.test import Client
from django.urls import reverse
from standardwebhooks import Webhook

from tests.conformance.consumer import Consumer
from tests.conformance.driving import SECRET, delivery, let_due
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from tests.support.stored_data import contains_secret, iter_encodings, lines, tables
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.conf import current
from webhooks_app.core.signing.keys import parse_key
from webhooks_app.core.text.untrusted import REDACTED_RESPONSE
from webhooks_app.destinations.encryption import encrypt_secret
from webhooks_app.models import Attempt, Endpoint, EndpointSecret
from webhooks_app.net import guard

Emit = Callable[..., str]
HEADER = "a secret value of a header"
ROOT = "/webhooks/v1"
READS = (
    *("/webhooks", "/webhooks/{id}", "/webhooks/{id}/attempts", "/webhooks/{id}/deliveries", "/events"),
    *("/openapi.json", "/docs/"),
)


class OutputLog:
    """Collects the revealed secrets and all other output."""

    def __init__(self) -> None:
        self.secrets: list[str] = []
        self.texts: list[bytes] = []

    def once(self, response: Any) -> Any:
        """Extract the secret from a response that is allowed to reveal it."""
        assert response.status_code in (200, 201), response.content
        assert "no-store" in response["Cache-Control"]
        secret = response.json()["secret"]
        assert response.content.count(secret.encode()) == 1
        self.secrets.append(secret)
        return response.json()

    def keep(self, *responses: Any) -> None:
        """Record responses, including their headers and cookies."""
        for response in responses:
            self.texts.append(f"{response.headers} {response.cookies}".encode() + response.content)


@pytest.mark.parametrize("status", ["200 OK", "500 Oops"])
def test_echoed_secret_is_not_stored(db: None, emit: Emit, consumer: Consumer, status: str):
    make_endpoint(url=consumer.url, headers=[{"name": "X-Token", "value": HEADER, "secret": True}])
    consumer.answer(reply(status, f'{{"x-token": "{HEADER}"}}'.encode(), f"X-Echo: {HEADER}"))
    emit()
    attempt = Attempt.objects.get()
    assert bytes(attempt.reply_body) == REDACTED_RESPONSE.encode()
    assert HEADER not in str(attempt.reply_headers)


@pytest.mark.slow
def test_truncated_response_does_not_leak_secret_prefix(db: None, emit: Emit, consumer: Consumer):
    """An attacker who controls the truncation point could otherwise read a secret one character at a time."""
    value = "Bearer Tk9-x7Qz81"
    make_endpoint(
        url=consumer.url,
        headers=[{"name": "Authorization", "value": value}],
        policy_overrides={"reply_bytes": 64},
    )
    for cut in range(1, len(value) + 1):
        for echoed, expected in ((value, REDACTED_RESPONSE), (f"{value[:9]} and on", "x" * (64 - cut))):
            consumer.answer(reply("200 OK", b"x" * (64 - cut) + echoed.encode() + b"y" * 99))
            emit()
            assert bytes(Attempt.objects.latest("id").reply_body).startswith(expected.encode())


@pytest.fixture
def key(db: None) -> str:
    return create_api_key(OPERATOR, scope="tenant", scope_id="acme", permissions=["webhooks:manage"]).key


@pytest.mark.slow
def test_no_leaks_during_endpoint_lifecycle(
    key: str,
    emit: Emit,
    consumer: Consumer,
    clock: Clock,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
    admin_client: Client,
    django_capture_on_commit_callbacks: Any,
    monkeypatch: pytest.MonkeyPatch,
):
    """Register, send, fail, rotate, retry, test, replay, view every page, prune, re-encrypt and delete."""
    monkeypatch.setattr(guard, "look_up", lambda host, timeout: ("127.0.0.1",))
    client, output_log = (
        Client(HTTP_AUTHORIZATION=f"Bearer {key}", content_type="application/json"),
        OutputLog(),
    )

    def post(path: str, body: Any) -> Any:
        with django_capture_on_commit_callbacks(execute=True):
            return client.post(ROOT + path, body, content_type="application/json")

    with caplog.at_level(logging.DEBUG):
        headers = [{"name": "X-Key", "value": HEADER, "secret": True}]
        created = output_log.once(
            post("/webhooks", {"url": consumer.url, "events": ["*"], "headers": headers})
        )
        own = f"/webhooks/{created['id']}"
        consumer.answer(reply("500 Oops"))
        event_id = emit()
        output_log.once(post(f"{own}/rotate-secret", {"overlap_hours": 1}))
        let_due(clock)
        output_log.keep(post(f"{own}/test", {}), post(f"{own}/replay", {"event_ids": [event_id]}))
        output_log.keep(*(client.get(ROOT + path.format(id=created["id"])) for path in READS))
        output_log.keep(*(admin_client.get(page) for page in admin_pages()))
        for command in ("webhooks_doctor", "webhooks_reseal", "webhooks_prune"):
            run(command)
        kept = tables()
        output_log.keep(client.delete(f"{ROOT}{own}"))
    assert delivery().state == "delivered"
    assert len(consumer.requests) == 4
    output_log.texts += [lines(caplog.records), capsys.readouterr().out.encode()]
    output_log.texts += [request.body + request.line.encode() for request in consumer.requests]
    for name, text in [*kept.items(), *enumerate(output_log.texts)]:
        for secret in output_log.secrets:
            assert not contains_secret(text, parse_key(secret).raw), name
            assert not contains_secret(text, secret), name
        for master_key in current().MASTER_KEYS:
            assert not contains_secret(text, master_key), name
        assert not contains_secret(text, HEADER), name
        assert not contains_secret(text, key), name
    check_heads(consumer, output_log.secrets)
    assert not EndpointSecret.objects.exists()


def check_heads(consumer: Consumer, secrets: list[str]) -> None:
    """Check that the request headers contain the secret header once and no signing key."""
    for request in consumer.requests:
        assert request.headers["x-key"] == HEADER
        for secret in secrets:
            assert not contains_secret(request.head, parse_key(secret).raw)
            assert not contains_secret(request.head, secret)


def admin_pages() -> Iterator[str]:
    """Yield the list and one page of every model of the admin."""
    for model in ("endpoint", "attempt", "delivery", "event", "auditentry", "outboxentry", "apikey"):
        yield reverse(f"admin:webhooks_app_{model}_changelist")
    yield reverse("admin:webhooks_app_attempt_change", args=[Attempt.objects.latest("created_at").pk])
    pk = Endpoint.objects.get().pk
    yield reverse("admin:webhooks_app_endpoint_change", args=[pk])
    yield reverse("admin:webhooks_app_endpoint_change", args=[pk]) + "?tab=settings"
    yield reverse("admin:webhooks_app_endpoint_history", args=[pk])


def run(command: str) -> None:
    """Run a management command; the doctor complains that neither worker nor beat is there."""
    with contextlib.suppress(SystemExit, CommandError):
        call_command(command)


def test_leak_search_detects_secrets(db: None):
    """Check the search itself: it finds a key in any encoding, in tables and in logs."""
    make_endpoint(description="x" + parse_key(SECRET).raw.hex())
    assert any(contains_secret(text, parse_key(SECRET).raw) for text in tables().values())
    assert len(set(iter_encodings(parse_key(SECRET).raw))) >= 7
    record = logging.LogRecord("x", logging.INFO, "", 0, "key %r", (parse_key(SECRET).raw,), None)
    assert contains_secret(lines([record]), parse_key(SECRET).raw)


@pytest.mark.parametrize("damage", ["swapped", "empty", "whsec_", "cut"])
def test_corrupt_secret_signs_nothing(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock, damage: str
):
    """A copied, empty or truncated ciphertext causes an error, and no request is sent."""
    other = EndpointSecret.objects.get(endpoint=make_endpoint(url=consumer.url, tenant_id="other"))
    mine = EndpointSecret.objects.get(endpoint=endpoint)
    sealed = {
        "swapped": other.sealed,
        "empty": "",
        "whsec_": encrypt_secret(endpoint.public_id, 1, "whsec_"),
        "cut": mine.sealed[:-4],
    }[damage]
    EndpointSecret.objects.filter(pk=mine.pk).update(sealed=sealed)
    emit()
    assert consumer.requests == []
    (attempt,) = Attempt.objects.all()
    assert (attempt.status, attempt.error, attempt.signature) == ("failed", "secret_unavailable", "")
    assert delivery().state == "pending", "the key may come back"


@pytest.mark.parametrize("hours", [0, 24])
def test_rotation_replaces_undecryptable_secret(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock, hours: int
):
    """Even with an overlap, only the new key signs, because the old key is lost."""
    EndpointSecret.objects.update(sealed="whs1.broken")
    emit()
    rotated = rotate_secret(OPERATOR, endpoint, overlap_hours=hours)
    let_due(clock)
    assert delivery().state == "delivered"
    (request,) = consumer.requests
    timestamp = datetime.fromtimestamp(int(request.headers["webhook-timestamp"]), UTC)
    signature = Webhook(rotated.secret).sign(request.headers["webhook-id"], timestamp, request.body.decode())
    assert request.headers["webhook-signature"] == signature
