"""URL ownership verification and endpoint expiry."""

import json
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.core.checks import run_checks

from tests.conformance.consumer import Consumer
from tests.conformance.driving import now
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from webhooks_app import event_types
from webhooks_app.actions.deliveries import attempt as attempt_module
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints import url_verification
from webhooks_app.actions.endpoints.lifecycle import enable
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint, EndpointState, Event
from webhooks_app.worker import sweep
from webhooks_app.worker.sweep import run_sweep

Emit = Callable[..., str]


def reason() -> str | None:
    state = EndpointState.objects.get()
    assert state.enabled is (state.disabled_reason is None)
    return state.disabled_reason


def test_url_must_echo_challenge(
    product: Any, db: None, consumer: Consumer, emit: Emit, monkeypatch: pytest.MonkeyPatch
):
    """A 2xx response without the challenge does not prove consent."""
    product(URL_PROOF="challenge")
    endpoint = make_endpoint(url=consumer.url)
    assert reason() == "unverified"
    emit()
    assert consumer.requests == []
    with pytest.raises(InvalidRequest, match="send a test"):
        enable(OPERATOR, endpoint)
    attempt = send_test(OPERATOR, endpoint)
    assert (attempt.status, attempt.detail, reason()) == ("failed", "no_challenge", "unverified")
    first = json.loads(consumer.requests[0].body)
    assert first["type"] == "webhook.verify"

    assert len(first["data"]["challenge"]) == 32
    monkeypatch.setattr(url_verification, "new_challenge", lambda: "sesame")
    monkeypatch.setattr(attempt_module, "new_id", lambda _: "evt_known")
    consumer.answer(reply("200 OK", b'{"id": "evt_known", "data": {"challenge": "sesame"}}'))
    assert send_test(OPERATOR, endpoint).detail == "no_challenge", "an echo"
    consumer.answer(reply("200 OK", b'{"is": "sesame"}'))
    assert (send_test(OPERATOR, endpoint).status, reason()) == ("succeeded", None)
    emit()
    assert json.loads(consumer.requests[-1].body)["type"] == "order.paid"


@pytest.mark.parametrize("allowed", ["*", "www.example.com", "WWW.Example.com"])
def test_a_url_consents_in_the_handshake(
    product: Any, db: None, consumer: Consumer, emit: Emit, allowed: str
):
    """The handshake goes to the exact URL, and its status code does not indicate consent."""
    product(URL_PROOF="handshake", SITE_URL="https://www.example.com")
    endpoint = make_endpoint(url=f"{consumer.url}?x=1")
    consumer.answer(reply("200 OK"))
    attempt = send_test(OPERATOR, endpoint)
    assert (attempt.status, attempt.detail, reason()) == ("failed", "no_consent", "unverified")
    consumer.answer(reply("405 No", b"", f"WebHook-Allowed-Origin: {allowed}\r\nWebHook-Allowed-Rate: 120"))
    assert (send_test(OPERATOR, endpoint).status, reason()) == ("succeeded", None)
    emit()
    lines = [request.line for request in consumer.requests]
    assert lines == ["OPTIONS /in?x=1 HTTP/1.1"] * 2 + ["POST /in?x=1 HTTP/1.1"] * 2
    assert {request.headers["webhook-request-origin"] for request in consumer.requests} == {"www.example.com"}
    assert Endpoint.objects.get().rate_limit == {"per_second": 2.0, "burst": 2.0}


def test_handshake_names_the_product(product: Any, db: None, consumer: Consumer):
    product(URL_PROOF="handshake", SITE_URL="https://www.example.com", PRODUCT_NAME="Acme")
    send_test(OPERATOR, make_endpoint(url=consumer.url))
    (request,) = consumer.requests
    assert (request.line, request.headers["user-agent"]) == ("OPTIONS /in HTTP/1.1", "Acme-Webhooks/1.0")


def test_handshake_requires_origin_name(product: Any, db: None, consumer: Consumer):
    product(URL_PROOF="handshake", SITE_URL=None)
    assert "webhooks_app.E016" in {each.id for each in run_checks(tags=["webhooks"])}
    assert send_test(OPERATOR, make_endpoint(url=consumer.url)).detail == "no_consent"


def test_allowed_rate_can_exceed_maximum(product: Any, db: None, consumer: Consumer):
    product(URL_PROOF="handshake", SITE_URL="https://www.example.com")
    endpoint = make_endpoint(url=consumer.url)
    consumer.answer(reply("200 OK", b"", "WebHook-Allowed-Origin: *\r\nWebHook-Allowed-Rate: 999999999"))
    assert (send_test(OPERATOR, endpoint).status, reason()) == ("succeeded", None)


def test_challenge_works_without_response_storage(
    product: Any, db: None, consumer: Consumer, monkeypatch: pytest.MonkeyPatch
):
    product(URL_PROOF="challenge")
    endpoint = make_endpoint(url=consumer.url, policy_overrides={"reply_bytes": 0})
    monkeypatch.setattr(url_verification, "new_challenge", lambda: "sesame")
    consumer.answer(reply("200 OK", b"sesame"))
    attempt = send_test(OPERATOR, endpoint)
    assert (attempt.status, bytes(attempt.reply_body), reason()) == ("succeeded", b"", None)


@pytest.mark.parametrize("method", ["challenge", "handshake", "standard"])
def test_example_does_not_verify_the_url(product: Any, db: None, consumer: Consumer, method: str):
    product(URL_PROOF=method, SITE_URL="https://www.example.com")
    event_types.event_type("order.paid", example={"id": 1})
    attempt = send_test(OPERATOR, make_endpoint(url=consumer.url), event_type="order.paid")
    assert (attempt.status, reason()) == ("succeeded", "unverified")


def test_changed_url_is_verified_again(product: Any, db: None, consumer: Consumer):
    endpoint = make_endpoint(url=consumer.url)
    product(URL_PROOF="challenge")
    update_endpoint(OPERATOR, endpoint, {"url": consumer.url + "/other"})
    assert reason() == "url_changed"
    assert send_test(OPERATOR, endpoint).detail == "no_challenge"


def test_endpoint_expires_and_is_renewed(db: None, consumer: Consumer, emit: Emit, clock: Clock):
    endpoint = make_endpoint(url=consumer.url, expires_at=now() + timedelta(hours=1))
    run_sweep("default")
    assert reason() is None
    clock.advance(hours=2)
    run_sweep("default")
    assert reason() == "expired"
    assert Event.objects.get(type="webhook.disabled").about_endpoint_id == endpoint.pk
    emit()
    assert consumer.requests == []
    with pytest.raises(InvalidRequest, match="set a later time"):
        enable(OPERATOR, endpoint)
    update_endpoint(OPERATOR, endpoint, {"expires_at": now() + timedelta(hours=1)})
    assert reason() is None
    emit()
    assert len(consumer.requests) == 1
    update_endpoint(OPERATOR, endpoint, {"expires_at": None})
    for wrong in (now(), "tomorrow", 7):
        with pytest.raises(InvalidRequest, match="expires_at"):
            update_endpoint(OPERATOR, endpoint, {"expires_at": wrong})


def test_last_moment_renewal_prevents_expiry(
    db: None, consumer: Consumer, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    make_endpoint(url=consumer.url, expires_at=now() + timedelta(hours=1))
    clock.advance(hours=2)
    lock = sweep.lock_states

    def renew_first(*arguments: Any) -> Any:
        Endpoint.objects.update(expires_at=now() + timedelta(hours=1))
        return lock(*arguments)

    monkeypatch.setattr(sweep, "lock_states", renew_first)
    run_sweep("default")
    assert reason() is None
