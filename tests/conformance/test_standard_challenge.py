"""`URL_PROOF="standard"`, with the official library and this app's own views as the receivers."""

import base64
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import ThreadingHTTPServer
from io import StringIO
from typing import Any

import pytest
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse
from django.test import RequestFactory
from standardwebhooks import Webhook, WebhookAsymmetric

from tests.conformance.consumer import HOST, Request
from tests.conformance.driving import SECRET
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.brokers.fake_kms import Ed25519Kms
from tests.support.net.servers import Server, reply
from tests.support.waiting import wait_for
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.states import AttemptResult
from webhooks_app.inbound import webhook
from webhooks_app.management.commands import webhooks_receiver
from webhooks_app.models import EndpointState, ReceivedEvent
from webhooks_app.pages.sent_requests import RequestDisplay

__all__ = ["Ed25519Kms"]

pytestmark = pytest.mark.django_db

OTHER_SECRET = "whsec_" + "QUJD" * 8


class Receiver:
    """An HTTPS server that calls `respond` with each request."""

    def __init__(self, certificate):
        self.respond = lambda request: reply()
        self.requests = []
        self.server = Server(self._behave, context=certificate)
        self.url = f"https://{HOST}:{self.server.port}/in"

    def use(self, library, *rows, status="200 OK"):
        """Respond to challenges with an object of the official library, after the headers in `rows`."""

        def respond(request):
            value = library.endpoint_verification_response(request.headers.get("webhook-challenge", ""))
            return reply(status, b"", *rows, f"Webhook-Challenge-Response: {value}")

        self.respond = respond

    def _behave(self, connection):
        while True:
            connection.read()
            self.requests.append(Request(*self.server.requests[-1]))
            connection.write(self.respond(self.requests[-1]))


@pytest.fixture
def receiver(certificate, product):
    receiver = Receiver(certificate)
    product(URL_PROOF="standard", EXTRA_PORTS=[receiver.server.port])
    yield receiver
    receiver.server.close()


def is_enabled():
    return EndpointState.objects.get().enabled


def explain(attempt):
    return explain_failure(AttemptResult(attempt.error, attempt.http_status, attempt.detail)).code


def make_library(endpoint):
    public_keys = list(endpoints.public_keys(endpoint))
    return WebhookAsymmetric(endpoint.public_id, public_keys) if public_keys else Webhook(SECRET)


@pytest.mark.parametrize(
    "options",
    [
        {"secret": SECRET},
        {"secret": SECRET, "signing": ["svix"]},
        {"secret": SECRET, "signing": ["sha256", "v1"]},
        {"secret": SECRET, "method": "PUT"},
        {"secret": SECRET, "batch": {"max_events": 10}},
        {"secret": SECRET, "format": "cloudevents-binary"},
        {"secret": SECRET, "policy_overrides": {"reply_bytes": 0}},
        {"secret": SECRET, "headers": [{"name": "Authorization", "value": "Bearer a-long-token"}]},
        {"signing": ["v2a"]},
        {"signing": ["v1a", "v2a"]},
    ],
    ids=repr,
)
def test_official_library_passes(receiver, options):
    endpoint = make_endpoint(url=receiver.url, **options)
    assert not is_enabled()
    library = make_library(endpoint)
    # Only a part of such headers is stored.
    receiver.use(library, *(f"X-Policy-{number}: {'x' * 400}" for number in range(8)))
    assert send_test(OPERATOR, endpoint).status == "succeeded"
    assert is_enabled()
    (request,) = receiver.requests
    assert request.line.startswith("POST ")
    assert len(base64.b64decode(request.headers["webhook-challenge"], validate=True)) == 32
    library.verify(request.body, request.headers)
    send_test(OPERATOR, endpoint)
    assert "webhook-challenge" not in receiver.requests[-1].headers


def test_receiver_gets_its_secret_after_the_first_test(receiver, emit):
    endpoint = make_endpoint(url=receiver.url, secret=SECRET)
    attempt = send_test(OPERATOR, endpoint)
    assert explain(attempt) == "challenge_ignored"
    assert "\nwebhook-challenge: ****" in RequestDisplay(endpoint, None).format_head(attempt)
    receiver.use(Webhook(OTHER_SECRET))
    assert explain(send_test(OPERATOR, endpoint)) == "challenge_mismatch"
    emit()
    receiver.use(Webhook(SECRET))
    assert send_test(OPERATOR, endpoint).status == "succeeded"
    assert len({request.headers["webhook-challenge"] for request in receiver.requests}) == 3
    emit()
    assert json.loads(receiver.requests[-1].body)["type"] == "order.paid"
    assert "webhook-challenge" not in receiver.requests[-1].headers


@pytest.mark.parametrize(
    ("status", "rows", "cause"),
    [
        ("200 OK", ["X-Echo: {challenge}"], "challenge_ignored"),
        ("200 OK", ["webhook-challenge-response: {challenge}"], "challenge_mismatch"),
        ("200 OK", ["webhook-challenge-response: {value} v1,AAAA"], "challenge_mismatch"),
        ("200 OK", ["webhook-challenge-response: v2a,{digest}"], "challenge_mismatch"),
        ("200 OK", ["webhook-challenge-response: {value}é"], "challenge_mismatch"),
        ("200 OK", ["webhook-challenge-response: {value}"] * 2, "challenge_mismatch"),
        ("401 No", ["webhook-challenge-response: {value}"], "status_401"),
        ("307 Moved", ["webhook-challenge-response: {value}", "Location: /other"], "redirect"),
    ],
)
def test_other_responses_fail(receiver, status, rows, cause):
    def respond(request):
        challenge = request.headers["webhook-challenge"]
        value = Webhook(SECRET).endpoint_verification_response(challenge)
        lines = [row.format(challenge=challenge, value=value, digest=value[3:]) for row in rows]
        return reply(status, challenge.encode(), *lines)

    receiver.respond = respond
    assert explain(send_test(OPERATOR, make_endpoint(url=receiver.url, secret=SECRET))) == cause
    assert (is_enabled(), len(receiver.requests)) == (False, 1)


def test_response_is_valid_for_only_one_endpoint(receiver):
    endpoint = make_endpoint(url=receiver.url, signing=["v2a"])
    receiver.use(WebhookAsymmetric("ep_other", list(endpoints.public_keys(endpoint))))
    assert explain(send_test(OPERATOR, endpoint)) == "challenge_mismatch"


@pytest.mark.parametrize("options", [{"secret": SECRET}, {"signing": ["v2a"]}], ids=["v1", "v2a"])
@pytest.mark.parametrize("overlap_hours", [0, 1])
def test_old_key_passes_until_the_overlap_ends(receiver, options, overlap_hours):
    endpoint = make_endpoint(url=receiver.url, **options)
    receiver.use(make_library(endpoint))
    endpoints.rotate(endpoint, overlap_hours=overlap_hours)
    send_test(OPERATOR, endpoint)
    assert is_enabled() is bool(overlap_hours)


@pytest.mark.parametrize("listed", ["v2a", "v1a"])
def test_key_in_a_key_service(receiver, product, monkeypatch, listed):
    monkeypatch.setattr(Ed25519Kms, "schemes", (listed,))
    monkeypatch.setattr(Ed25519Kms, "signed_sizes", [])
    product(KEY_SERVICE=f"{__name__}.Ed25519Kms")
    endpoint = make_endpoint(url=receiver.url, signing=["v2a"])
    library = make_library(endpoint)
    receiver.use(library)
    assert send_test(OPERATOR, endpoint).status == "succeeded"
    library.verify(receiver.requests[0].body, receiver.requests[0].headers)
    assert Ed25519Kms.signed_sizes == [32]


@pytest.mark.parametrize(("scheme", "added"), [("v1a", "v2a"), ("rfc9421", "v2a"), ("sha256", "v1")])
def test_other_schemes_need_a_standard_one_too(receiver, scheme, added):
    endpoint = make_endpoint(url=receiver.url, signing=[scheme], secret=SECRET if added == "v1" else None)
    assert explain(send_test(OPERATOR, endpoint)) == "challenge_unsupported"
    assert (is_enabled(), receiver.requests) == (False, [])
    endpoints.rotate(endpoint, signing=[scheme, added], keep_secret=True)
    receiver.use(make_library(endpoint))
    assert send_test(OPERATOR, endpoint).status == "succeeded"


@pytest.mark.parametrize(("policy", "is_reported"), [("standard", False), ("strict", True)])
def test_default_scheme_is_checked(product, policy, is_reported):
    product(URL_PROOF="standard", DEFAULT_POLICY=policy)
    assert ("webhooks_app.E016" in {message.id for message in run_checks(tags=["webhooks"])}) is is_reported


@pytest.mark.parametrize("scheme", ["v1", "v2a"])
def test_own_view_passes(receiver, settings, scheme):
    settings.ALLOWED_HOSTS = [HOST]
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_HOSTS": []}
    endpoint = make_endpoint(url=receiver.url, signing=[scheme], secret=SECRET if scheme == "v1" else None)
    key = SECRET if scheme == "v1" else f"{endpoints.public_keys(endpoint)[0]}.{endpoint.public_id}"
    view: Any = webhook(key)(lambda request: HttpResponse(status=500))

    def respond(request):
        response = view(
            RequestFactory().post("/in", request.body, "application/json", headers=request.headers)
        )
        return reply(f"{response.status_code} OK", b"", *map(": ".join, response.items()))

    receiver.respond = respond
    assert send_test(OPERATOR, endpoint).status == "succeeded"
    assert not ReceivedEvent.objects.exists()


@pytest.mark.pg
@pytest.mark.parametrize("scheme", ["v1", "v2a"])
def test_development_receiver_passes(transactional_db, product, monkeypatch, scheme):
    servers = []

    def serve(*arguments):
        servers.append(ThreadingHTTPServer(*arguments))
        return servers[0]

    def run_command():
        with closing(connection):
            call_command("webhooks_receiver", port=0, stdout=StringIO())

    monkeypatch.setattr(webhooks_receiver, "ThreadingHTTPServer", serve)
    with ThreadPoolExecutor() as pool:
        command = pool.submit(run_command)
        wait_for(lambda: servers or command.done())
        (server,) = servers
        try:
            product(URL_PROOF="standard", REQUIRE_HTTPS=False, EXTRA_PORTS=[server.server_port])
            endpoint = make_endpoint(url=f"http://{HOST}:{server.server_port}/", signing=[scheme])
            assert [send_test(OPERATOR, endpoint).status for _ in range(2)] == ["succeeded"] * 2
        finally:
            server.shutdown()
