"""Concurrent deliveries share one token request, its result and its failure."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from uuid import uuid4

import pytest

from tests.support.brokers.reading import until
from tests.support.credentials import http_server
from tests.support.net.sending import request_to
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.errors.services.oauth import ERRORS
from webhooks_app.core.retries.policies import STRICT
from webhooks_app.core.retries.retry import Verdict, classify_result
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations import oauth
from webhooks_app.destinations.base import BlockingCall, run_steps
from webhooks_app.exceptions import ProxyUnavailable
from webhooks_app.net.request import Request
from webhooks_app.worker.loop import build_senders

OK = AttemptResult(http_status=200)
CODES = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
    "access_denied",
    "server_error",
    "temporarily_unavailable",
]


def new_client(url="https://issuer.example.com/"):
    return oauth.Client(url, uuid4().hex, "hunter2", auth_method=oauth.BASIC)


def token(value, **fields):
    return AttemptResult(http_status=200, body=json.dumps({"access_token": value, **fields}).encode())


def start(client, count, seconds=30):
    """Start deliveries as an event loop does. Return each one's generator and first step."""
    generators = [oauth.send_with_token(request_to(443, total_timeout=seconds), client) for _ in range(count)]
    return [(steps, next(steps)) for steps in generators]


def finish(steps, response):
    with pytest.raises(StopIteration) as end:
        steps.send(response)
    return end.value.value


def bearer(request):
    return dict(request.headers)["Authorization"]


def test_burst_after_each_expiry_requests_one_token(monkeypatch):
    client = new_client()
    for number in range(3):
        monkeypatch.setattr(oauth, "monotonic", lambda now=number * 100: now)
        (first, token_request), *others = start(client, 100)
        assert token_request.url == client.token_url
        assert {type(step) for _, step in others} == {BlockingCall}
        requests = [first.send(token(f"t{number}", expires_in=60))]
        requests += [steps.send(wait()) for steps, wait in others]
        assert set(map(bearer, requests)) == {f"Bearer t{number}"}


def test_revoked_token_is_replaced_once():
    client = new_client()
    run_steps(oauth.send_with_token(request_to(443), client), lambda _: token("old"))
    deliveries = [steps for steps, _ in start(client, 10)]
    retries = [steps.send(AttemptResult(error="status_4xx", http_status=401)) for steps in deliveries]
    assert [type(step) for step in retries] == [Request] + [BlockingCall] * 9


def test_failure_is_shared():
    (first, _), *others = start(new_client(), 5)
    results = [finish(first, AttemptResult(error="status_5xx", http_status=503))]
    results += [finish(steps, wait()) for steps, wait in others]
    assert {(result.error, result.detail) for result in results} == {("token_unavailable", "status_503")}


def test_wait_is_bounded_by_the_deliverys_own_timeout():
    client = new_client()
    unanswered = start(client, 1)
    ((steps, wait),) = start(client, 1, seconds=0.05)
    result = finish(steps, wait())
    assert (result.error, result.detail) == ("token_unavailable", "timeout")
    unanswered[0][0].close()


def test_local_outage_is_shared_but_not_cached():
    client = new_client()
    (first, _), (second, wait) = start(client, 2)
    with pytest.raises(ProxyUnavailable):
        first.throw(ProxyUnavailable())
    with pytest.raises(ProxyUnavailable):
        second.send(wait())
    assert start(client, 1)[0][1].url == client.token_url


def test_clients_do_not_wait_for_each_other():
    deliveries = start(new_client(), 1) + start(new_client(), 1)
    assert [type(step) for _, step in deliveries] == [Request, Request]


def test_threads_share_one_request():
    client = new_client()
    started = threading.Barrier(20, timeout=TIMEOUT_SECONDS)
    urls = []

    def post(request):
        urls.append(request.url)
        threading.Event().wait(0.05)
        return token("t") if request.url == client.token_url else OK

    def deliver(_):
        started.wait()
        return run_steps(oauth.send_with_token(request_to(443, total_timeout=60), client), post)

    with ThreadPoolExecutor(20) as pool:
        assert all(result.ok for result in pool.map(deliver, range(20)))
    assert urls.count(client.token_url) == 1


def test_workers_senders_share_one_request():
    results = []
    senders = build_senders()

    def deliver(request, client):
        results.append((yield from oauth.send_with_token(request, client)))
        senders.wake()

    with closing(senders), http_server(lambda _: (200, token("t").body)) as site:
        client = new_client(site.url)
        for _ in range(5):
            senders.submit(deliver(request_to(0, url=site.url, connect_timeout=30, total_timeout=60), client))
        until(lambda: (senders.wait(0.05), len(results) == 5)[-1])
    assert [result.error for result in results] == [""] * 5
    assert sum(b"grant_type" in request.body for request in site.requests) == 1


def test_every_error_has_an_expectation():
    assert {row.code for row in ERRORS} == set(CODES)


@pytest.mark.parametrize(
    ("code", "detail"),
    [
        *zip(CODES, CODES, strict=True),
        ("quota_used_up", "quota_used_up"),
        ("bad_hunter2", "status_400"),
        ("The secret is wrong", "status_400"),
    ],
)
def test_token_error_is_temporary_and_visible(code, detail):
    response = AttemptResult(error="status_4xx", http_status=400, body=json.dumps({"error": code}).encode())
    result = run_steps(oauth.send_with_token(request_to(443), new_client()), lambda _: response)
    assert (result.error, result.detail) == ("token_unavailable", detail)
    assert classify_result(result, STRICT) is Verdict.RETRY
    assert explain_failure(result).fixed_by == "receiver"
