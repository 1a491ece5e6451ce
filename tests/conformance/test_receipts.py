"""With receipts, a delivery needs both a 2xx response and a timely signature over the same body."""

import json
import re
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.test import Client

from tests.conformance.consumer import Consumer, Request
from tests.conformance.driving import SECRET, attempts, delivery, let_due
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
from tests.support.ops.scraping import scrape
from tests.support.pipeline.driving import claim, send, tick
from tests.support.pipeline.fixtures import Clock
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.deliveries.evidence import export_evidence
from webhooks_app.actions.endpoints.lifecycle import pause, resume
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.proofs.evidence import find_evidence_errors
from webhooks_app.destinations import https
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.inbound import receipt_for
from webhooks_app.models import Endpoint, EndpointState, Event, Receipt, Statistic
from webhooks_app.worker import inline

Emit = Callable[..., str]


@pytest.fixture
def receipt_endpoint(db: None, consumer: Consumer) -> Endpoint:
    return make_endpoint(url=consumer.url, secret=SECRET, receipts=True)


def sent(receipt: dict[str, Any]) -> tuple[int, str]:
    response = Client().post("/webhooks/v1/receipts", receipt, content_type="application/json")
    return response.status_code, response.json().get("code", "")


def signed(request: Request, secret: str = SECRET, **changes: Any) -> dict[str, Any]:
    return {**receipt_for(request.body, request.headers, secret), **changes}


def run_interleaved(act: Callable[[Any], object]) -> Callable[[Any], Any]:
    """Return a send function that runs a callback before the attempt is recorded."""
    post = https.transport().post

    def posting(request: Any) -> Any:
        result = post(request)
        act(request)
        return result

    return posting


def test_receipt_completes_delivery(receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer):
    emit()
    assert (delivery().state, attempts()[0].status) == ("pending", "awaiting_receipt")
    assert not Statistic.objects.exists()
    receipt = signed(consumer.requests[0])
    assert [sent(receipt) for _ in range(2)] == [(200, "")] * 2, "once more changes nothing"
    row, (attempt,) = delivery(), attempts()
    assert (row.state, row.due_at, row.last_error) == ("delivered", None, "")
    assert (attempt.status, attempt.error, attempt.next_attempt_at) == ("succeeded", "", None)
    assert (EndpointState.objects.get().delivered, Statistic.objects.get().outcome) == (1, "delivered")


def test_missing_receipt_causes_retry(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    emit()
    clock.ahead += timedelta(seconds=299)
    tick()
    assert len(consumer.requests) == 1
    clock.ahead += timedelta(seconds=2)
    tick()
    first, second = consumer.requests
    assert [each.status for each in attempts()] == ["failed", "awaiting_receipt"]
    assert first.body == second.body
    assert sent(signed(second)) == (200, "")
    assert delivery().state == "delivered"


def test_missing_receipts_use_whole_schedule(db: None, emit: Emit, consumer: Consumer, clock: Clock):
    make_endpoint(url=consumer.url, secret=SECRET, receipts=True, policy_overrides={"waits": [30]})
    emit()
    let_due(clock)
    assert delivery().state == "pending", "the last one may be signed for, too"
    let_due(clock)
    row = delivery()
    assert (row.state, row.last_error, len(consumer.requests)) == ("exhausted", "receipt_missing", 2)
    assert sent(signed(consumer.requests[-1])) == (409, "receipt_late")
    assert Event.objects.filter(type="webhook.attempt_exhausted").exists()


def test_body_mismatch_fails_delivery(receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer):
    emit()
    request = consumer.requests[0]
    receipt = signed(Request(request.head, request.body + b" "))
    assert sent(receipt) == (409, "receipt_mismatch")
    assert (delivery().state, delivery().last_error) == ("failed_permanent", "receipt_mismatch")
    assert attempts()[0].status == "dead"
    assert scrape()["webhook_deliveries_finished_total{failed_permanent}"] == 1


@pytest.mark.parametrize("is_same", [True, False])
def test_a_receipt_may_come_before_the_attempt_is_recorded(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, monkeypatch: pytest.MonkeyPatch, is_same: bool
):
    """A fast receiver can submit its receipt before it responds."""
    responses = []

    def sign(request: Any) -> None:
        body = request.body if is_same else b"other"
        responses.append(sent(receipt_for(body, dict(request.headers), SECRET)))

    monkeypatch.setattr(https.transport(), "post", run_interleaved(sign))
    emit()
    assert responses == [(200, "")]
    assert delivery().state == ("delivered" if is_same else "failed_permanent")
    assert not Receipt.objects.exists()


def test_unauthenticated_receipts_have_no_effect(receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer):
    emit()
    (request,) = consumer.requests
    other = make_endpoint(url=consumer.url)
    for changes, expected in (
        ({"signature": "A" * 44}, (401, "invalid_receipt")),
        ({"signature": "é"}, (401, "invalid_receipt")),
        ({"timestamp": 1}, (401, "invalid_receipt")),
        ({"endpoint_id": other.public_id}, (404, "webhook_not_found")),
        ({"endpoint_id": "x"}, (404, "webhook_not_found")),
        ({"body_sha256": "x"}, (400, "invalid_request")),
        ({"scheme": "whr.v2"}, (400, "invalid_request")),
        ({"more": 1}, (400, "invalid_request")),
    ):
        assert sent(signed(request, **changes)) == expected, changes
    headers = {**request.headers, "webhook-id": "evt_x"}
    assert sent(receipt_for(request.body, headers, SECRET)) == (404, "delivery_not_found")
    assert sent(signed(request, "whsec_" + "QUJD" * 8)) == (401, "invalid_receipt")
    assert delivery().state == "pending"


def test_receipt_and_success_can_arrive_in_either_order(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    """A receiver that knows the event already may not sign again."""
    consumer.answer(reply("504 Gateway Timeout"))
    emit()
    assert sent(signed(consumer.requests[0])) == (200, "")
    assert (attempts()[0].status, delivery().state) == ("failed", "pending")
    let_due(clock)
    assert (delivery().state, len(consumer.requests)) == ("delivered", 2)
    assert not Receipt.objects.exists()


def test_receipt_during_next_attempt_counts(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    update_endpoint(OPERATOR, receipt_endpoint, {"policy_overrides": {"waits": [30]}})
    emit()
    (first,), responses = consumer.requests, []
    consumer.answer(reply("500 Oops"))
    act = run_interleaved(lambda _: responses.append(sent(signed(first))))
    monkeypatch.setattr(https.transport(), "post", act)
    let_due(clock)
    assert responses == [(200, "")]
    assert (delivery().state, delivery().last_error) == ("delivered", "")


def test_receipt_counts_after_many_failures(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    """Later attempts are stored with less detail."""
    update_endpoint(OPERATOR, receipt_endpoint, {"policy_overrides": {"waits": [30] * 8}})
    consumer.answer(*[reply("500 Oops")] * 4)
    emit()
    for _ in range(4):
        let_due(clock)
    assert sent(signed(consumer.requests[-1])) == (200, "")
    assert (delivery().state, delivery().attempts) == ("delivered", 5)


@pytest.mark.parametrize("is_same", [True, False])
def test_receipt_does_not_change_finished_delivery(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, *, is_same: bool
):
    emit()
    (request,) = consumer.requests
    cancel(OPERATOR, delivery())
    receipt = receipt_for(request.body if is_same else b"other", request.headers, SECRET)
    assert sent(receipt) == (409, "receipt_late" if is_same else "receipt_mismatch")
    assert delivery().state == "cancelled"


def test_receipt_after_erasure_has_no_effect(receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer):
    emit(identity="ann")
    erase(OPERATOR, identity_id="ann", all_tenants=True)
    inline.run_jobs()
    before = EndpointState.objects.values().get()
    assert sent(signed(consumer.requests[0])) == (409, "receipt_late")
    assert EndpointState.objects.values().get() == before


def test_resend_requires_receipt_and_keeps_earlier_result(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer
):
    emit()
    assert sent(signed(consumer.requests[0])) == (200, "")
    resend(OPERATOR, delivery())
    assert [each.status for each in attempts()] == ["succeeded", "awaiting_receipt"]
    last = consumer.requests[-1]
    assert sent(receipt_for(b"other", last.headers, SECRET)) == (409, "receipt_mismatch")
    assert sent(signed(last)) == (200, "")
    assert [each.status for each in attempts()] == ["succeeded", "succeeded"]
    assert delivery().state == "delivered"


def test_a_worker_that_lost_its_claim_writes_nothing(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    pause(OPERATOR, receipt_endpoint)
    emit()
    resume(OPERATOR, receipt_endpoint)
    record_first = send(claim(receipt_endpoint))
    clock.ahead += timedelta(seconds=200)
    send(claim(receipt_endpoint))()
    assert not record_first().attempts
    assert [each.status for each in attempts()] == ["awaiting_receipt"]
    assert sent(signed(consumer.requests[-1])) == (200, "")
    assert delivery().state == "delivered"


def test_receipts_are_evidence(product: Any, receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer):
    product(EVIDENCE=True)
    emit()
    receipt = signed(consumer.requests[0])
    assert sent(receipt) == (200, "")
    found = export_evidence(OPERATOR, Event.objects.get())
    assert list(find_evidence_errors(found)) == []
    assert [hop["entry"]["status"] for hop in found["hops"]] == ["awaiting_receipt", "receipt"]
    signed_fields = found["hops"][1]["entry"]["signed"]
    assert signed_fields == {name: receipt[name] for name in ("delivery_id", "timestamp", "signature")}


def test_unneeded_receipt_is_deleted(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    consumer.answer(reply("500 Oops"))
    emit()
    assert sent(signed(consumer.requests[0])) == (200, "")
    cancel(OPERATOR, delivery())
    clock.ahead += timedelta(days=400)
    prune()
    assert not Receipt.objects.exists()


def test_receipts_require_shared_secret(receipt_endpoint: Endpoint):
    with pytest.raises(InvalidRequest, match="shared secret"):
        make_endpoint(signing=["v1a"], receipts=True)
    with pytest.raises(InvalidRequest, match="shared secret"):
        rotate_secret(OPERATOR, receipt_endpoint, signing=["v1a"])
    other = make_endpoint(signing=["v1a"])
    with pytest.raises(InvalidRequest, match="shared secret"):
        update_endpoint(OPERATOR, other, {"receipts": True})
    update_endpoint(OPERATOR, receipt_endpoint, {"receipts": False})


def test_next_ordered_event_waits_for_receipt(db: None, emit: Emit, consumer: Consumer):
    endpoint = make_endpoint(url=consumer.url, secret=SECRET, receipts=True, ordering="fifo")
    pause(OPERATOR, endpoint)
    emit({"n": 1})
    emit({"n": 2})
    resume(OPERATOR, endpoint)
    tick()
    assert len(consumer.requests) == 1
    assert sent(signed(consumer.requests[0])) == (200, "")
    tick()
    assert [json.loads(each.body)["data"]["n"] for each in consumer.requests] == [1, 2]


def test_documented_sample_produces_same_signature(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer
):
    page = (Path(__file__).parents[2] / "docs" / "reference" / "wire.md").read_text("utf-8")
    section = page.partition("\n## Receipts\n")[2]
    scope: dict[str, Any] = {}
    exec(re.findall(r"```python\n(.*?)```", section, re.DOTALL)[1], scope)
    emit()
    (request,) = consumer.requests
    assert sent(scope["receipt"](request.body, request.headers, SECRET)) == (200, "")


def test_cancellation_stops_the_wait_for_a_receipt(receipt_endpoint: Endpoint, emit: Emit):
    emit()
    cancel(OPERATOR, delivery())
    assert [(each.status, each.error, each.next_attempt_at) for each in attempts()] == [
        ("failed", "receipt_missing", None)
    ]


def test_disabling_stops_the_wait_for_a_receipt(receipt_endpoint: Endpoint, emit: Emit, clock: Clock):
    emit()
    update_endpoint(OPERATOR, receipt_endpoint, {"enabled": False})
    clock.advance(minutes=10)
    tick()
    assert [each.status for each in attempts()] == ["dead"]


def test_receipt_finishes_all_attempts_and_counts_latency(
    receipt_endpoint: Endpoint, emit: Emit, consumer: Consumer
):
    emit()
    resend(OPERATOR, delivery())
    sent(signed(consumer.requests[1]))
    assert [each.status for each in attempts()] == ["failed", "succeeded"]
    assert scrape()["webhook_delivery_latency_seconds_count{other}{failed}"] == 1


def test_turning_receipts_off_stops_the_wait(receipt_endpoint: Endpoint, emit: Emit, clock: Clock):
    emit()
    update_endpoint(OPERATOR, receipt_endpoint, {"receipts": False})
    clock.advance(minutes=10)
    tick()
    assert [each.status for each in attempts()] == ["failed", "succeeded"]
