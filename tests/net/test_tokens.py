"""Fetching, caching and renewing OAuth access tokens."""

import json
import threading
import time

import pytest

from tests.support.net.sending import HOST, request_to
from tests.support.net.servers import Connection, reply
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations import oauth
from webhooks_app.destinations.base import run_steps
from webhooks_app.destinations.oauth import Client


class Issuer:
    """A token server and a receiver that accepts its tokens, on the same address."""

    def __init__(self, serve) -> None:
        self.asked: list[bytes] = []
        self.good: set[str] = set()
        self.life: object = 3600
        self.answer = b""
        self.meanwhile = lambda: None
        self._lock = threading.Lock()
        self.server = serve(self.behave)

    def behave(self, connection: Connection) -> None:
        while True:
            connection.read()
            request = b"\r\n\r\n".join(self.server.requests[-1])
            connection.write(self._token(request) if b"POST /token" in request else self._event(request))

    def _token(self, request: bytes) -> bytes:
        with self._lock:
            self.asked.append(request)
            name = f"token-{len(self.asked)}"
        if self.answer:
            return self.answer
        self.good.add(name)
        token_response = {"access_token": name, "token_type": "Bearer", "expires_in": self.life}
        return reply("200 OK", json.dumps(token_response).encode())

    def _event(self, request: bytes) -> bytes:
        self.meanwhile()
        token = request.partition(b"Authorization: Bearer ")[2].partition(b"\r\n")[0].decode()
        return reply("200 OK" if token in self.good else "401 Unauthorized", f"you sent {token}".encode())


@pytest.fixture
def issuer(serve):
    oauth._tokens.clear()
    oauth._requests.clear()
    return Issuer(serve)


@pytest.fixture
def post(issuer, transport_to):
    """Send an event to the receiver with an access token."""
    transport = transport_to(issuer.server)
    client = Client(f"http://{HOST}:{issuer.server.port}/token", "me & co", "s3:cret", "events.write", "")

    def send(**changes):
        request = request_to(issuer.server, **changes)
        return run_steps(oauth.send_with_token(request, client), transport.post)

    send.client = client
    return send


def test_one_token_for_many_requests(issuer, post):
    headers = (("X-Team", "blue"), ("authorization", "Basic of-its-own"))
    results = [post(headers=headers) for _ in range(3)]
    assert [result.error for result in results] == [""] * 3, results
    [token_request] = issuer.asked
    # The form of RFC 6749, sections 2.3.1 and 4.4.2.
    assert b"Authorization: Basic bWUrJTI2K2NvOnMzJTNBY3JldA==\r\n" in token_request
    assert token_request.endswith(b"grant_type=client_credentials&scope=events.write")
    assert b"of-its-own" not in issuer.server.requests[-1][0]
    assert b"token-1" not in results[0].body, "a kept reply would tell the token"


def test_a_token_that_was_revoked_is_renewed_in_the_same_attempt(issuer, post):
    assert post().ok
    issuer.good.clear()
    assert post().ok
    assert len(issuer.asked) == 2


def test_rejected_new_token_is_not_retried(issuer, post):
    issuer.good = type("Nothing", (set,), {"add": lambda self, name: None})()
    result = post()
    assert (result.error, result.detail, result.http_status) == ("token_unavailable", "token_refused", 401)
    assert len(issuer.server.requests) == 2


def test_token_is_renewed_before_it_expires(issuer, post, monkeypatch):
    now = [1_000.0]
    monkeypatch.setattr(oauth, "monotonic", lambda: now[0])
    assert post().ok
    now[0] += 3600 * 0.9
    issuer.answer = reply("503 Service Unavailable")
    assert post().ok, "the old one is still good"
    assert post().ok
    assert len(issuer.asked) == 2, "the others do not ask too"
    now[0] += 3600 * 0.1
    assert post().error == "token_unavailable"


@pytest.mark.parametrize(
    ("response", "detail"),
    [
        (reply("401 Unauthorized", b'{"error":"invalid_client"}'), "invalid_client"),
        (reply("400 Bad Request", b'{"error":"<script>"}'), "status_400"),
        (reply("302 Found", b"", "Location: /elsewhere"), "status_302"),
        (reply("503 Service Unavailable"), "status_503"),
        (reply("200 OK", b"<html>"), "no_token"),
        (reply("200 OK", b"[" * 30_000), "no_token"),
        (reply("200 OK", b'{"access_token":"a\\r\\nX: y","token_type":"Bearer"}'), "no_token"),
        (reply("200 OK", b'{"access_token":"a b","token_type":"Bearer"}'), "no_token"),
        (reply("200 OK", b'{"access_token":"a","token_type":"mac"}'), "no_token"),
        (b"garbage\r\n\r\n", "invalid_response"),
    ],
)
def test_invalid_token_response(issuer, post, response, detail):
    """A token server's status is not recorded as the receiver's, so its 401 cannot end the delivery."""
    issuer.answer = response
    result = post()
    assert (result.error, result.detail, result.http_status) == ("token_unavailable", detail, None)
    assert post() == result, "the answer holds for a moment"
    methods_tried = 2 if detail in ("invalid_client", "status_400") else 1
    assert len(issuer.server.requests) == len(issuer.asked) == methods_tried


def test_request_is_retried_with_the_newest_token(issuer, post):
    """Some servers revoke the older token, so a request that used it switches to the newer one."""

    def fetched_by_another() -> None:
        issuer.good = {"newer"}
        oauth._tokens.set(post.client, oauth.Token("newer", *[time.monotonic() + 60] * 2), 60)

    issuer.meanwhile = fetched_by_another
    assert post().ok
    assert len(issuer.asked) == 1


@pytest.mark.parametrize("lifetime", [-5, None, True, "soon", 10**400])
def test_invalid_lifetime_falls_back_to_the_default(issuer, post, lifetime):
    issuer.life = lifetime
    assert post().ok


def test_the_token_url_is_guarded(issuer, transport_to):
    client = Client("http://169.254.169.254/token", "me", "secret")
    transport = transport_to(issuer.server)
    result = run_steps(oauth.send_with_token(request_to(issuer.server), client), transport.post)
    assert (result.error, result.detail) == ("token_unavailable", "ssrf_blocked")


@pytest.mark.parametrize(
    "response",
    [
        AttemptResult(http_status=200, body=b'{"access_token": "abc"}', interrupted_ms=18_000),
        AttemptResult(error="internal_error", detail="worker_stalled", interrupted_ms=18_000),
    ],
)
def test_interruption_during_the_token_request_is_our_failure(response):
    client = Client(f"https://{HOST}/stalled-{response.error}", "id", "secret")
    result = run_steps(oauth.send_with_token(request_to(443), client), lambda _: response)
    assert (result.error, result.detail) == ("internal_error", "worker_stalled")
