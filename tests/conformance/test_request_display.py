"""The portal and the admin show the request that was sent, and their curl command repeats it."""

import html
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client
from standardwebhooks import Webhook

from tests.conformance.consumer import HOST, Consumer, Request
from tests.conformance.driving import SECRET, delivery
from tests.support.net.servers import Authority
from tests.support.pages.rows import OPERATOR
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import Attempt, Endpoint

pytestmark = pytest.mark.django_db
Emit = Callable[..., str]
TOKEN = "Bearer t0ps3cret"
HEADERS = [{"name": "X-Team", "value": "it's $blue"}, {"name": "Authorization", "value": TOKEN}]
SHELL_SYNTAX = 'it\'s "$HOME" `echo` 100% \\n !! </pre>'
UNPRINTABLE = "12\u00a0€ 👩\u200d👧 \u0645\u06cc\u200c\u0631 \u202e1\x7f"


@pytest.fixture(autouse=True)
def _resolver(product: Callable[..., None]) -> None:
    product(ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of")


def register(consumer: Consumer, **values: Any) -> Endpoint:
    url = f"{consumer.url}/{'p' * 120}?code=1&x=2"
    common = {"events": ["*"], "tenant_id": "acme", "method": "PUT", "headers": HEADERS, "secret": SECRET}
    return register_endpoint(OPERATOR, {"url": url, **common, **values}).endpoint


def open_page(username: str) -> str:
    client, is_admin, row = Client(), username == "admin", delivery()
    client.force_login(
        User.objects.get_or_create(username=username, is_staff=is_admin, is_superuser=is_admin)[0]
    )
    path = (
        f"/admin/webhooks_app/delivery/{row.pk}/change/"
        if is_admin
        else f"/portal/deliveries/{row.public_id}/"
    )
    page: str = client.get(path).text
    assert TOKEN not in page
    return page


@pytest.fixture
def run_command(consumer: Consumer, authority: Authority, tmp_path: Path) -> Callable[[str], Request]:
    """Return a function that runs a page's curl command unchanged and returns the request that arrived."""
    if not shutil.which("curl"):
        pytest.skip("not run, optional: the copied command (package curl)")
    (tmp_path / ".curlrc").write_text(
        f"resolve {HOST}:{consumer.server.port}:127.0.0.1\ncacert {authority.bundle}\n"
    )
    env = {"PATH": os.environ["PATH"], "CURL_HOME": str(tmp_path), "WEBHOOK_HEADER_AUTHORIZATION": TOKEN}

    def run(page: str) -> Request:
        env["WEBHOOK_URL"] = Endpoint.objects.get().url
        (command,) = re.findall(r'(?s)id="curl-command">(.*?)</pre>', page)
        count = len(consumer.requests)
        subprocess.run(["/bin/sh"], input=html.unescape(command).encode(), env=env, check=True, timeout=60)
        return consumer.requests[count]

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "body_format"),
    [(SHELL_SYNTAX, "envelope"), (SHELL_SYNTAX + UNPRINTABLE, "cloudevents"), ("x" * 140_000, "envelope")],
    ids=["shell syntax", "unprintable", "large"],
)
def test_curl_command_passes_verification(
    consumer: Consumer, emit: Emit, run_command: Callable[[str], Request], text: str, body_format: str
) -> None:
    register(consumer, format=body_format)
    emit({"text": text})
    (sent,) = consumer.requests
    Attempt.objects.update(duration_ms=5_000)  # The timestamp must not be derived from the duration.
    for username in ("jo@acme", "jo@acme!", "admin"):
        page = open_page(username)
        assert ("code=1" in page) == (username != "jo@acme!")
        copy = run_command(page)
        assert Webhook(SECRET).verify(copy.body, copy.headers)["data"] == {"text": text}
        assert (copy.line, copy.body) == (sent.line, sent.body)
        for name in ("content-type", "x-team", "authorization", "webhook-id"):
            assert copy.headers[name] == sent.headers[name]


def test_only_managers_get_a_replayable_signature(
    consumer: Consumer, emit: Emit, run_command: Callable[[str], Request]
) -> None:
    register(consumer, signing=["sha256"])
    emit()
    signature = consumer.requests[0].headers["x-hub-signature-256"]
    assert run_command(open_page("jo@acme")).headers["x-hub-signature-256"] == signature
    page = open_page("jo@acme!")
    assert signature not in page
    assert "curl-command" not in page


@pytest.mark.parametrize("username", ["jo@acme!", "admin"])
def test_request_is_shown_as_it_was_sent(consumer: Consumer, emit: Emit, username: str) -> None:
    def read_head() -> list[str]:
        (head,) = re.findall(r"(?s)<b>Request</b>.*?<pre[^>]*>(.*?)</pre>", open_page(username))
        return html.unescape(head).splitlines()

    endpoint = register(consumer)
    emit()
    transport_headers = {"host", "content-length", "accept", "accept-encoding", "connection"}
    sent = [
        f"{name}: {value}"
        for name, value in consumer.requests[0].rows
        if name.lower() not in transport_headers
    ]
    line, *headers = read_head()
    assert line == f"PUT {endpoint.url.partition('?')[0]}?********"
    assert sorted(headers) == sorted(each.replace(TOKEN, "********") for each in sent)

    update_endpoint(OPERATOR, endpoint, {"method": "POST", "headers": [{"name": "X-New", "value": "1"}]})
    line, *later = read_head()
    assert line.startswith("PUT ")
    assert [each.partition(":")[0] for each in later] == [each.partition(":")[0] for each in headers]


def test_withheld_fields_are_not_shown(consumer: Consumer, emit: Emit, product: Callable[..., None]) -> None:
    register(consumer)
    emit({"email": "jo@example.com", "total": "129.90"})
    product(REDACT={"*": {"email": "drop"}})
    page = open_page("jo@acme")
    assert "jo@example.com" not in page
    assert "129.90" in page
    assert "The payload rules have changed." in page
