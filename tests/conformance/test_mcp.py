"""MCP Events in webhook mode: subscriptions, URL verification and deliveries."""

import json
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest
from standardwebhooks import Webhook

from tests.conformance.consumer import Consumer
from tests.conformance.driving import SECRET, attempts, now
from tests.support.actions.builders import OPERATOR, make_endpoint, tenant, together
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from tests.support.pipeline.fixtures import Clock
from webhooks_app import event_types, pause_sending, resume_sending
from webhooks_app.actions.endpoints import url_verification
from webhooks_app.actions.endpoints.lifecycle import disable, pause, resume
from webhooks_app.actions.jobs import job
from webhooks_app.agents import mcp
from webhooks_app.models import Endpoint
from webhooks_app.pages.attempts import describe_attempt
from webhooks_app.worker import inline

CLIENT = tenant()
NONCE = "a nonce"
YES = reply("200 OK", json.dumps({"challenge": NONCE}).encode())
OTHER = "whsec_" + "B" * 32

Emit = Callable[..., str]


@pytest.fixture(autouse=True)
def server(db: None, product: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """An MCP server with one event type and a predictable nonce."""
    product(MCP_EVENTS=True)
    monkeypatch.setattr(url_verification, "new_challenge", lambda: NONCE)
    event_types.event_type("order.paid", description="Somebody has paid.")


def call_method(method: str, actor: Any = CLIENT, **params: Any) -> Any:
    """Return the result or the error of a request."""
    response = mcp.answer(actor, {"jsonrpc": "2.0", "id": 7, "method": f"events/{method}", "params": params})
    assert (response.pop("jsonrpc"), response.pop("id")) == ("2.0", 7)
    (found,) = response.values()
    return found


def subscribe(consumer: Consumer, actor: Any = CLIENT, secret: str = SECRET, **params: Any) -> Any:
    delivery = {"mode": "webhook", "url": consumer.url, "secret": secret}
    return call_method("subscribe", actor, **{"name": "order.paid", "delivery": delivery, **params})


def test_list_event_types():
    (found,) = call_method("list")["events"]
    assert (found["name"], found["delivery"]) == ("order.paid", ["webhook"])
    assert found["payloadSchema"] == {"type": "object"}


def test_subscribe_and_receive_events(consumer: Consumer, emit: Emit):
    """The nonce is sent before any events. All requests are signed with the client's secret."""
    consumer.answer(YES)
    result = subscribe(consumer, arguments={"identityIds": ["42"]})
    assert (result["resultType"], result["truncated"]) == ("complete", False)
    emit({"total": 7}, identity=43)
    event_id = emit({"total": 7}, identity=42, occurred_at=now())
    first, second = consumer.requests
    assert json.loads(first.body) == {"type": "verification", "challenge": NONCE}
    assert first.headers["webhook-id"].startswith("msg_verification_")
    occurrence = json.loads(second.body)
    timestamp = datetime.fromisoformat(occurrence.pop("timestamp"))
    assert abs(timestamp - now()) < timedelta(minutes=1)
    assert occurrence == {
        "eventId": event_id,
        "name": "order.paid",
        "cursor": result["cursor"],
        "data": {"total": 7},
    }
    for request in (first, second):
        assert request.headers["x-mcp-subscription-id"] == result["id"]
        assert request.headers["content-type"] == "application/json"
        Webhook(SECRET).verify(request.body, request.headers)


def test_message_ids_differ_between_subscriptions(consumer: Consumer, emit: Emit, clock: Clock):
    """A receiver that serves several subscriptions deduplicates by message ID. Retries keep the ID."""
    consumer.answer(YES)
    ids = {subscribe(consumer, arguments=each)["id"] for each in ({}, {"identityIds": ["42"]})}
    assert (len(ids), len(consumer.requests)) == (2, 1), "the URL has confirmed once"
    consumer.answer(reply("500 Oops"))
    emit({"total": 7}, identity=42)
    clock.ahead += timedelta(minutes=1)
    tick()
    sent = [
        (each.headers["x-mcp-subscription-id"], each.headers["webhook-id"]) for each in consumer.requests[1:]
    ]
    assert len(sent) == 3
    assert len(set(sent)) == len({message for _, message in sent}) == 2
    shown = {describe_attempt(each, "Your", may_read=True).request.splitlines()[3] for each in attempts()}
    assert shown == {f"webhook-id: {message}" for _, message in sent}


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (reply("200 OK"), "challenge_failed"),
        (reply("200 OK", b'{"challenge": "another"}'), "challenge_failed"),
        (reply("200 OK", b"[" * 4000), "challenge_failed"),
        (reply("404 Not Found", json.dumps({"challenge": NONCE}).encode()), "http_4xx"),
        (reply("503 Away"), "http_5xx"),
    ],
)
def test_url_verification_failure(consumer: Consumer, emit: Emit, response: bytes, reason: str):
    consumer.answer(response)
    error = subscribe(consumer)
    assert (error["code"], error["data"]) == (-32027, {"reason": reason})
    emit({})
    assert len(consumer.requests) == 1
    assert not Endpoint.objects.filter(deleted_at=None).exists()


def test_url_is_not_verified_while_sending_is_paused(consumer: Consumer):
    consumer.answer(YES)
    pause_sending()
    assert "paused all sending" in subscribe(consumer)["message"]
    assert consumer.requests == []
    resume_sending()
    assert subscribe(consumer)["resultType"] == "complete"


def test_termination_is_not_announced_while_sending_is_paused(consumer: Consumer):
    consumer.answer(YES)
    subscribe(consumer)
    pause_sending()
    assert mcp.terminate(CLIENT, "Access revoked") == 1
    assert len(consumer.requests) == 1
    assert not Endpoint.objects.filter(deleted_at=None).exists()


def test_each_client_verifies_url_separately(consumer: Consumer):
    consumer.answer(YES, YES)
    one, two = subscribe(consumer), subscribe(consumer, tenant("other"))
    assert one["id"] != two["id"]
    assert len(consumer.requests) == 2


def test_refresh_extends_subscription(consumer: Consumer, emit: Emit, clock: Clock):
    consumer.answer(YES)
    result = subscribe(consumer, ttlMs=3_600_000)
    assert datetime.fromisoformat(result["refreshBefore"]) <= now() + timedelta(hours=1)
    clock.ahead += timedelta(minutes=50)
    assert subscribe(consumer, ttlMs=3_600_000)["id"] == result["id"]
    clock.ahead += timedelta(minutes=50)
    tick()
    emit({"n": 1})
    clock.ahead += timedelta(minutes=50)
    tick()
    emit({"n": 2})
    assert [json.loads(each.body)["data"]["n"] for each in consumer.requests[1:]] == [1]
    consumer.answer(YES)
    assert subscribe(consumer)["id"] == result["id"]
    emit({"n": 3})
    assert json.loads(consumer.requests[-1].body)["data"] == {"n": 3}


def later(clock: Clock, **amount: float) -> None:
    """Advance the clock and run the pending work."""
    clock.advance(**amount)
    inline.run_jobs()
    tick()


def numbers(consumer: Consumer) -> list[int]:
    """The `n` of each event that has arrived."""
    bodies = [json.loads(each.body) for each in consumer.requests]
    return [each["data"]["n"] for each in bodies if "data" in each]


def test_cursor_recovers_missed_events(consumer: Consumer, emit: Emit, clock: Clock):
    """Events that predate the subscription, or that the client accepted or declined, are not sent."""
    emit({"n": 0})
    later(clock, seconds=1)
    consumer.answer(YES, YES, reply("410 Gone"), reply("500 Oops"))
    cursor = subscribe(consumer)["cursor"]
    for number in (1, 2, 3):
        emit({"n": number})
    later(clock, days=2)
    emit({"n": 4}, occurred_at=now() - timedelta(days=5))
    assert numbers(consumer) == [1, 2, 3]
    consumer.answer(reply("503 Away"), YES)
    assert subscribe(consumer, cursor=cursor)["code"] == -32027, "the URL has to confirm again"
    again = subscribe(consumer, cursor=cursor, maxAgeMs=10**30)
    assert (again["cursor"], again["truncated"]) == (cursor, False)
    later(clock, seconds=1)
    assert sorted(numbers(consumer)[3:]) == [3, 4]
    assert not subscribe(consumer, cursor=cursor)["truncated"]
    later(clock, seconds=1)
    assert len(numbers(consumer)) == 5
    assert not [each for each in consumer.requests if b'"gap"' in each.body]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("days", "params", "maximum", "expected"),
    [
        (0, {"maxAgeMs": 3 * 86_400_000}, 9, [2]),
        (0, {"cursor": "of another server"}, 9, []),
        (0, {}, 1, []),
        (8, {}, 9, []),
    ],
    ids=["too old", "unknown cursor", "too many", "away for too long"],
)
def test_client_is_notified_of_skipped_events(
    consumer: Consumer,
    emit: Emit,
    clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    *,
    days: int,
    params: dict[str, Any],
    maximum: int,
    expected: list[int],
):
    monkeypatch.setattr(job, "MAX_TOTAL", maximum)
    consumer.always = YES
    cursor = subscribe(consumer)["cursor"]
    later(clock, days=2)
    emit({"n": 1}, occurred_at=now() - timedelta(days=5))
    emit({"n": 2})
    later(clock, days=days)
    again = subscribe(consumer, **{"cursor": cursor, **params})
    assert again["truncated"]
    later(clock, seconds=1)
    emit({"n": 3})
    assert numbers(consumer) == [*expected, 3]
    assert not subscribe(consumer, cursor=again["cursor"])["truncated"]


def test_crash_during_resume_does_not_lose_missed_events(
    consumer: Consumer, emit: Emit, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    consumer.always = YES
    cursor = subscribe(consumer)["cursor"]
    later(clock, days=2)
    emit({"n": 1})
    with monkeypatch.context() as patch:
        patch.setattr(job, "create_job", lambda *_, **__: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            subscribe(consumer, cursor=cursor)
    subscribe(consumer, cursor=cursor)
    later(clock, seconds=1)
    assert numbers(consumer) == [1]


def test_expired_subscriptions_are_evicted_only_at_limit(product: Any, consumer: Consumer, clock: Clock):
    product(MAX_ENDPOINTS=2)
    consumer.always = YES
    one, two, three = ({"identityIds": [each]} for each in "123")
    subscribe(consumer, arguments=one)
    later(clock, days=2)
    cursor = subscribe(consumer, arguments=two)["cursor"]
    later(clock, days=2)
    assert "id" in subscribe(consumer, arguments=three)
    assert not subscribe(consumer, arguments=two, cursor=cursor)["truncated"]


def test_permanent_failure_sends_gap(consumer: Consumer, emit: Emit, clock: Clock):
    """A gap is signed and retried like an event. A failed gap does not create another gap."""
    too_large = reply("413 Too Large")
    consumer.answer(YES, too_large, reply("500 Oops"), too_large)
    result = subscribe(consumer)
    emit({"n": 1})
    later(clock, minutes=1)
    later(clock, minutes=10)
    first, second = consumer.requests[2:]
    assert first.headers["webhook-id"] == second.headers["webhook-id"]
    assert first.headers["webhook-id"].startswith("msg_gap_")
    assert first.headers["x-mcp-subscription-id"] == result["id"]
    assert Webhook(SECRET).verify(first.body, first.headers) == {"type": "gap", "cursor": result["cursor"]}


def test_undelivered_gap_is_reported_once_on_refresh(consumer: Consumer, emit: Emit, clock: Clock):
    consumer.answer(YES, reply("413 Too Large"), reply("503 Away"), YES)
    cursor = subscribe(consumer)["cursor"]
    emit({"n": 1})
    later(clock, days=2)
    assert [subscribe(consumer, cursor=cursor)["truncated"] for _ in range(2)] == [True, False]


def test_skipped_events_are_not_sent_after_next_expiry(consumer: Consumer, emit: Emit, clock: Clock):
    consumer.always = YES
    cursor = subscribe(consumer)["cursor"]
    later(clock, days=2)
    emit({"n": 1})
    later(clock, hours=2)
    assert subscribe(consumer, cursor=cursor, maxAgeMs=1_000)["truncated"]
    later(clock, days=2)
    assert not subscribe(consumer, cursor=cursor)["truncated"]
    later(clock, seconds=1)
    assert numbers(consumer) == []


def test_expiry_during_catch_up_sends_gap(consumer: Consumer, emit: Emit, clock: Clock):
    consumer.always = YES
    cursor = subscribe(consumer)["cursor"]
    later(clock, days=2)
    emit({"n": 1}, expires_at=now() + timedelta(seconds=30))
    assert not subscribe(consumer, cursor=cursor)["truncated"]
    later(clock, minutes=1)
    assert json.loads(consumer.requests[-1].body)["type"] == "gap"


def test_events_that_expire_unsent_are_one_gap(consumer: Consumer, emit: Emit, clock: Clock):
    consumer.answer(YES)
    subscribe(consumer)
    pause(OPERATOR, Endpoint.objects.get())
    for number in range(3):
        emit({"n": number}, expires_at=now() + timedelta(minutes=1))
    later(clock, minutes=2)
    resume(OPERATOR, Endpoint.objects.get())
    later(clock, seconds=1)
    assert [json.loads(each.body)["type"] for each in consumer.requests] == ["verification", "gap"]


@pytest.mark.parametrize(("requested", "hours"), [(1, 1), (7_200_000, 2), (None, 24), (10**12, 24)])
def test_granted_lifetime(consumer: Consumer, clock: Clock, requested: int | None, hours: int):
    consumer.answer(YES)
    until = datetime.fromisoformat(subscribe(consumer, ttlMs=requested)["refreshBefore"])
    assert timedelta() <= now() + timedelta(hours=hours) - until < timedelta(seconds=1)


def test_old_and_new_secrets_both_sign(consumer: Consumer, emit: Emit):
    consumer.answer(YES)
    subscribe(consumer)
    for _ in range(2):
        subscribe(consumer, secret=OTHER)
    emit({})
    request = consumer.requests[-1]
    for secret in (SECRET, OTHER):
        Webhook(secret).verify(request.body, request.headers)
    assert len(request.headers["webhook-signature"].split()) == 2


def test_unsubscribe(consumer: Consumer, emit: Emit):
    consumer.answer(YES, YES)
    subscribe(consumer)
    where = {"name": "order.paid", "delivery": {"url": consumer.url}}
    assert call_method("unsubscribe", tenant("other"), **where)["code"] == -32023
    assert call_method("unsubscribe", **where) == {"resultType": "complete"}
    assert call_method("unsubscribe", **where)["code"] == -32023
    subscribe(consumer)
    own = make_endpoint(events=[])
    assert mcp.terminate(CLIENT, "Access revoked") == 1
    emit({})
    request = consumer.requests[-1]
    Webhook(SECRET).verify(request.body, request.headers)
    assert json.loads(request.body) == {
        "type": "terminated",
        "error": {"code": -32024, "message": "Forbidden", "data": {"reason": "Access revoked"}},
    }
    assert list(Endpoint.objects.filter(deleted_at=None)) == [own]


def test_rejection_affects_only_one_event(consumer: Consumer, emit: Emit):
    """A 410 is not retried and does not end the subscription. A manually stopped one stays stopped."""
    consumer.answer(YES, reply("410 Gone"))
    subscribe(consumer)
    emit({"n": 1})
    emit({"n": 2})
    assert [json.loads(each.body)["data"]["n"] for each in consumer.requests[1:]] == [1, 2]
    disable(OPERATOR, Endpoint.objects.get())
    assert subscribe(consumer)["code"] == -32024


@pytest.mark.parametrize(
    ("params", "code"),
    [
        ({"name": "order.lost"}, -32023),
        ({"name": None}, -32602),
        ({"arguments": {"severity": "P1"}}, -32602),
        ({"arguments": {"identityIds": "42"}}, -32602),
        ({"ttlMs": "1"}, -32602),
        ({"cursor": 7}, -32602),
        ({"cursor": "c", "maxAgeMs": -1}, -32602),
        ({"delivery": None}, -32602),
        ({"delivery": {"url": "https://hooks.customer.com/", "mode": "push"}}, -32026),
        ({"delivery": {"url": "https://hooks.customer.com/"}}, -32602),
        ({"delivery": {"url": "https://hooks.customer.com/", "secret": "whsec_AAAA"}}, -32602),
        ({"delivery": {"url": "http://hooks.customer.com/", "secret": SECRET}}, -32602),
        ({"delivery": {"url": "https://10.0.0.1/", "secret": SECRET}}, -32602),
        ({"delivery": {"secret": SECRET}}, -32602),
    ],
)
def test_invalid_requests_are_rejected(consumer: Consumer, params: dict[str, Any], code: int):
    consumer.answer(YES)
    assert subscribe(consumer, **params)["code"] == code
    assert not Endpoint.objects.filter(deleted_at=None).exists()


@pytest.mark.django_db(transaction=True)
def test_concurrent_identical_requests(product: Any, consumer: Consumer):
    product(MAX_WAITING_REQUESTS=100)
    consumer.always = YES
    found = together(*[lambda: subscribe(consumer)] * 4)
    assert len({each["id"] for each in found}) == 1
    assert Endpoint.objects.get(deleted_at=None).events == ["order.paid"]


def test_with_url_verification_required(product: Any, consumer: Consumer, emit: Emit):
    """MCP has its own URL verification."""
    product(URL_PROOF="challenge")
    consumer.answer(YES)
    subscribe(consumer)
    emit({})
    assert len(consumer.requests) == 2


def test_event_types_requiring_permission(consumer: Consumer):
    event_types.event_type("salary.paid", permission="salaries:read")
    assert subscribe(consumer, name="salary.paid")["code"] == -32024
    assert not consumer.requests


def test_subscription_limit(product: Any, consumer: Consumer):
    product(MAX_ENDPOINTS=1)
    make_endpoint()
    error = subscribe(consumer)
    assert (error["code"], error["data"]) == (-32025, {"limit": "subscriptions"})


def test_mcp_is_disabled_by_default(product: Any):
    product(MCP_EVENTS=False)
    assert call_method("list")["code"] == -32601
