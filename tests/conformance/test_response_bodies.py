"""Errors in a response body do not change the result, and response text is always escaped."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from tests.conformance.consumer import Consumer
from tests.conformance.driving import attempts, delivery
from tests.support.net.servers import Connection, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import Endpoint

pytestmark = pytest.mark.once

Emit = Callable[..., str]
IMAGE, BREAKOUT = "<img src=x onerror=alert(1)>", '"><script>alert(2)</script>'


@pytest.mark.parametrize(
    ("response", "detail", "kept"),
    [
        (reply("200 OK", b"plain text", "Content-Encoding: gzip"), "", b"plain text"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\nshort", "body_incomplete", b"short"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "body_incomplete", b""),
        (reply("200 OK", b"\xff\x00\x1b[31m"), "", b"\xff\x00\x1b[31m"),
        (reply("200 OK", b"x" * 50_000), "", b"x" * 1024),
    ],
)
def test_a_broken_body_after_a_2xx_is_a_success(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, response: bytes, detail: str, kept: bytes
):
    consumer.answer(response, close=True)
    emit()
    (attempt,) = attempts()
    assert (attempt.status, delivery().state, attempt.http_status) == ("succeeded", "delivered", 200)
    assert attempt.detail == detail
    assert bytes(attempt.reply_body) == kept


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"SSH-2.0-OpenSSH_9.2\r\n", "invalid_response"),
        (b"HTTP/1.1 0200 OK\r\n\r\n", "invalid_response"),
        (b"HTTP/1.1 200 OK\r\n" + b"X-H: 1\r\n" * 120 + b"\r\n", "invalid_response"),
        (b"HTTP/1.1 200 OK\r\nX-H: " + b"x" * 70_000 + b"\r\n\r\n", "invalid_response"),
        (b"", "reset"),
    ],
)
def test_invalid_response_is_retried(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, response: bytes, error: str
):
    consumer.answer(response, close=True)
    emit()
    (attempt,) = attempts()
    assert (attempt.status, attempt.error, attempt.http_status) == ("failed", error, None)
    assert (delivery().state, len(consumer.requests)) == ("pending", 1)


def test_response_before_request_body_is_read(endpoint: Endpoint, emit: Emit, consumer: Consumer):
    """The sender sees either a 413 or a broken connection, and retries in both cases."""

    def refuse(connection: Connection) -> None:
        connection.socket.recv(100)
        connection.write(reply("413 Too Large", b"", "Connection: close"))

    consumer.server.behaviour = refuse
    emit({"text": "x" * 250_000})
    (attempt,) = attempts()
    assert attempt.error in {"status_4xx", "reset"}
    assert (attempt.status, delivery().state) == ("failed", "pending")


@pytest.fixture
def hostile(endpoint: Endpoint, emit: Emit, consumer: Consumer) -> str:
    """The primary key of an attempt whose response contains markup."""
    consumer.always = reply("500 Oops", IMAGE.encode(), f"X-Odd: {BREAKOUT}", "Content-Type: text/html")
    emit()
    return str(attempts()[0].pk)


def test_api_returns_response_as_json_string(hostile: str, endpoint: Endpoint):
    key = create_api_key(
        operator("command", "tests"), scope="tenant", scope_id="acme", permissions=["webhooks:read"]
    )
    path = f"/webhooks/v1/webhooks/{endpoint.public_id}/attempts"
    response = Client().get(path, HTTP_AUTHORIZATION=f"Bearer {key.key}")
    assert response["Content-Type"] == "application/json"
    assert response["X-Content-Type-Options"] == "nosniff"
    shown = json.loads(response.content)["data"][0]["reply"]
    assert shown["body"] == IMAGE
    assert {"name": "X-Odd", "value": BREAKOUT} in shown["headers"]


def test_admin_escapes_response(hostile: str, admin_client: Client):
    page = reverse("admin:webhooks_app_attempt_change", args=[hostile])
    html = admin_client.get(page).content.decode()
    assert "&lt;img src=x onerror=alert(1)&gt;" in html
    assert IMAGE not in html
    assert "<script>alert" not in html


def test_invalid_bytes_do_not_break_pages_or_lists(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, admin_client: Client, settings: Any
):
    consumer.always = reply("500 Oops", b"a\x00\xff\x1b[31m\xe2\x80\xaetxt", "X-Latin: \xff\xfe")
    emit()
    (attempt,) = attempts()
    page = reverse("admin:webhooks_app_attempt_change", args=[str(attempt.pk)])
    assert admin_client.get(page).status_code == 200
    assert admin_client.get(reverse("admin:webhooks_app_attempt_changelist")).status_code == 200


@pytest.mark.parametrize(
    ("charset", "message", "other_header_count"),
    [("iso-8859-1", "Ungültige Größe", 0), ("Shift_JIS", "署名が無効です", 30)],
)
def test_declared_charset_is_used(
    endpoint: Endpoint,
    emit: Emit,
    consumer: Consumer,
    admin_client: Client,
    charset: str,
    message: str,
    other_header_count: int,
):
    """The Content-Type header is stored even if the headers before it exceed the limit."""
    headers = [f"X-Filler-{number}: {'x' * 50}" for number in range(other_header_count)]
    consumer.always = reply(
        "400 Bad", message.encode(charset), *headers, f"Content-Type: text/plain; {charset=!s}"
    )
    emit()
    (attempt,) = attempts()
    assert bytes(attempt.reply_body) == message.encode(charset)
    key = create_api_key(
        operator("command", "tests"), scope="tenant", scope_id="acme", permissions=["webhooks:read"]
    )
    path = f"/webhooks/v1/webhooks/{endpoint.public_id}/attempts"
    response = Client().get(path, HTTP_AUTHORIZATION=f"Bearer {key.key}")
    assert response.json()["data"][0]["reply"]["body"] == message
    for model, pk in (("attempt", attempt.pk), ("delivery", attempt.delivery_id)):
        html = admin_client.get(reverse(f"admin:webhooks_app_{model}_change", args=[pk])).content.decode()
        assert message in html
        assert "\ufffd" not in html
