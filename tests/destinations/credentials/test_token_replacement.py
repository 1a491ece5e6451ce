"""A rejected token is replaced promptly if that helps, and rarely if it does not."""

import json
from urllib.parse import parse_qs
from uuid import uuid4

import pytest

from tests.support.net.sending import request_to
from tests.support.pipeline.receiver import reply
from webhooks_app.destinations import oauth
from webhooks_app.destinations.base import run_steps

pytestmark = pytest.mark.parametrize("status", [401, 403])


class Customer:
    """A token server, and a receiver that accepts its unrevoked tokens on all paths but `/broken`."""

    def __init__(self, status):
        self.status = status
        self.client = oauth.Client("https://issuer.example.com/", uuid4().hex, "hunter2", resource="urn:a")
        self.now = 0.0
        self.token_count = 0
        self.revoked_count = 0
        self.is_issuer_down = False

    def respond(self, request):
        if request.url == self.client.token_url:
            assert parse_qs(request.body.decode())["resource"] == ["urn:a"]
            if self.is_issuer_down:
                return reply(500)
            self.token_count += 1
            return reply(
                body=json.dumps({"access_token": str(self.token_count), "expires_in": 86_400}).encode()
            )
        number = int(dict(request.headers)["Authorization"].removeprefix("Bearer "))
        is_rejected = (
            number <= self.revoked_count or request.url.endswith("/broken") or request.body == b"bad"
        )
        return reply(self.status if is_rejected else 200)

    def send(self, path="/in", *, after=0.0, **changes):
        self.now += after
        return run_steps(oauth.send_with_token(request_to(443, path, **changes), self.client), self.respond)

    def revoke(self):
        self.revoked_count = self.token_count


@pytest.fixture
def customer(status, monkeypatch):
    customer = Customer(status)
    monkeypatch.setattr(oauth, "monotonic", lambda: customer.now)
    return customer


def test_every_revocation_is_repaired_within_the_attempt(customer):
    for _ in range(20):
        assert customer.send().ok
        customer.revoke()
    assert customer.token_count == 20


@pytest.mark.parametrize(("interval", "count", "max_tokens"), [(0.4, 60, 5), (60, 1_440, 40)])
def test_persistent_rejection_uses_few_tokens(customer, status, interval, count, max_tokens):
    assert customer.send().ok
    errors = {customer.send(body=b"bad", after=interval).error for _ in range(count)}
    assert errors == {"token_unavailable" if status == 401 else "status_4xx"}
    assert customer.token_count <= max_tokens


@pytest.mark.parametrize(("outage_seconds", "max_delay"), [(20, 20), (600, 600), (40_000, 3_600)])
def test_repair_that_needs_a_new_token_is_noticed(customer, outage_seconds, max_delay):
    for _ in range(100):
        customer.send(body=b"bad", after=outage_seconds / 100)
    customer.revoke()
    assert customer.send(after=max_delay).ok


def test_revocation_after_an_outage_is_repaired_immediately(customer):
    assert customer.send().ok
    for _ in range(100):
        customer.send(body=b"bad", after=10)
    assert customer.send().ok
    customer.revoke()
    assert customer.send().ok


@pytest.mark.parametrize("rejected", [{"path": "/broken"}, {"body": b"bad"}], ids=["endpoint", "event"])
def test_rejections_among_successes_use_few_tokens(customer, rejected):
    for _ in range(60):
        assert customer.send(after=0.4).ok
        assert not customer.send(**rejected).ok
    assert customer.token_count <= 6


def test_broken_endpoint_does_not_delay_another_with_the_same_client(customer):
    for _ in range(100):
        customer.send("/broken", after=10)
    customer.revoke()
    assert customer.send().ok


def test_forbidden_event_does_not_make_others_depend_on_the_token_server(customer, status):
    assert customer.send().ok
    customer.is_issuer_down = True
    assert customer.send(body=b"bad").error == "token_unavailable"
    # Only a 401 response says that the token itself is invalid.
    assert [customer.send(after=60).ok for _ in range(5)] == [status == 403] * 5
    assert customer.send(after=86_400).error == "token_unavailable"


def test_revocation_is_retried_while_the_token_server_is_down(customer):
    assert customer.send().ok
    customer.revoke()
    customer.is_issuer_down = True
    assert {customer.send(after=1).error for _ in range(20)} == {"token_unavailable"}
