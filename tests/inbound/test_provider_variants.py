"""The less common requests of each provider are accepted and reach handlers with a type and data."""

import hmac
import json
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from hashlib import sha256
from threading import Barrier, Event
from typing import Any
from urllib.parse import parse_qsl, urlencode

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import Client
from slack_sdk.signature import SignatureVerifier
from svix.webhooks import Webhook
from twilio.request_validator import RequestValidator

from tests.support.providers.requests import CERTIFICATE, REQUESTS
from tests.support.providers.signing import SECRET, handled, headers_of, sign
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.inbound import PROOFS, InboundWebhook, Proof, verify
from webhooks_app.inbound.providers import certificates
from webhooks_app.inbound.providers.base import CertificateUnavailable
from webhooks_app.models import InboundEvent

from .verifying import is_accepted

pytestmark = pytest.mark.django_db

FORM, JSON = "application/x-www-form-urlencoded", "application/json"
UNPADDED_SECRET = "whsec_" + "QUJD" * 10 + "QUI"


@pytest.fixture(autouse=True)
def project(settings: Any) -> None:
    secrets = {
        **dict.fromkeys(("github", "mailgun", "shopify", "slack", "twilio"), SECRET),
        "postmark": "a:b",
        "svix": UNPADDED_SECRET,
        "stripe-eu": {"scheme": "stripe", "secrets": [SECRET]},
    }
    settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": secrets}


def post(path: str, body: str, content_type: str = JSON, headers: Any = None) -> int:
    return Client().post(f"/webhooks/in/{path}", body, content_type, headers=headers).status_code


def post_twilio_json(body: str, headers: Any = None) -> None:
    path = f"twilio/?bodySHA256={sha256(body.encode()).hexdigest()}"
    signature = RequestValidator(SECRET).compute_signature(f"http://testserver/webhooks/in/{path}", {})
    assert post(path, body, JSON, {"x-twilio-signature": signature, **(headers or {})}) == 200


def sign_for_mailgun() -> dict[str, str]:
    timestamp = str(int(time.time()))
    return {"timestamp": timestamp, "token": "abc", "signature": sign(f"{timestamp}abc").hex()}


@pytest.mark.slow
def test_largest_github_payload_is_accepted() -> None:
    body = json.dumps({"text": "a" * 25_000_000})
    response = Client().post("/webhooks/in/github/", body, JSON, headers=headers_of("github", "1", body))
    assert response.status_code == 200
    assert len(handled("github")[0].body) == len(response.wsgi_request.body) == len(body)


def test_higher_site_limit_still_applies(settings: Any) -> None:
    body = json.dumps({"text": "a" * 6_000_000})
    assert post("shopify/", body, JSON, headers_of("shopify", "1", body)) == 413
    settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 7_000_000
    assert post("shopify/", body, JSON, headers_of("shopify", "1", body)) == 200


def test_concurrent_requests_share_certificate_downloads(monkeypatch: pytest.MonkeyPatch) -> None:
    fetched, barrier = [], Barrier(8)

    def fetch(url: str) -> bytes:
        fetched.append(url)
        time.sleep(0.5)
        return CERTIFICATE.encode()

    def receive(name: str) -> bool:
        barrier.wait()
        return is_accepted(REQUESTS[name])

    certificates._keys.clear()
    monkeypatch.setattr(certificates, "fetch_certificate", fetch)
    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(receive, ["sns, version 2", "paypal"] * 4))
    assert len(fetched) == 2


def test_wait_for_the_download_of_another_request_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    has_started = Event()
    may_finish = Event()

    def fetch(url: str) -> bytes:
        has_started.set()
        may_finish.wait(TIMEOUT_SECONDS)
        return CERTIFICATE.encode()

    certificates._keys.clear()
    monkeypatch.setattr(certificates, "fetch_certificate", fetch)
    monkeypatch.setattr(certificates, "MAX_WAIT_SECONDS", 0.01)
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(is_accepted, REQUESTS["paypal"])
        try:
            assert has_started.wait(TIMEOUT_SECONDS)
            with pytest.raises(CertificateUnavailable):
                is_accepted(REQUESTS["paypal"])
        finally:
            may_finish.set()
        assert first.result()


def test_mailgun_parent_signature() -> None:
    fields = sign_for_mailgun()
    other = hmac.digest(b"subaccount", f"{fields['timestamp']}abc".encode(), "sha256").hex()
    for parent, status in ((other, 401), (fields["signature"], 200)):
        signature = {**fields, "signature": other, "parent-signature": parent}
        assert (
            post("mailgun/", json.dumps({"signature": signature, "event-data": {"event": "opened"}}))
            == status
        )
    assert len(handled("mailgun", "opened")) == 1


@pytest.mark.parametrize(("fields", "event_type"), [({}, "delivered"), ({"body-plain": "Grüße"}, "inbound")])
def test_mailgun_form(fields: dict[str, str], event_type: str) -> None:
    form = {**sign_for_mailgun(), "event": "delivered", **fields}
    assert post("mailgun/", urlencode({**form, "token": "other"}), FORM) == 401
    assert post("mailgun/", urlencode(form), FORM) == 200
    assert [(each.type, each.id, each.data) for each in handled("mailgun")] == [(event_type, "abc", form)]


def test_mailgun_email_with_attachment() -> None:
    form, content = {**sign_for_mailgun(), "body-plain": "Grüße\r\n\r\n"}, bytes(range(256)) * 12_000
    upload = SimpleUploadedFile("März.pdf", content, "application/pdf")
    assert Client().post("/webhooks/in/mailgun/", {**form, "attachment-1": upload}).status_code == 200
    [webhook] = handled("mailgun", "inbound")
    file = webhook.files["attachment-1"]
    assert webhook.data == form
    assert (file.name, file.content_type, file.read()) == ("März.pdf", "application/pdf", content)


def test_unpadded_secret() -> None:
    now, body = datetime.now(UTC), '{"type": "user.created"}'
    headers = {
        "webhook-id": "msg_1",
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": Webhook(UNPADDED_SECRET).sign("msg_1", now, body),
    }
    assert post("svix/", body, JSON, headers) == 200
    assert verify(body.encode(), headers, UNPADDED_SECRET).id == "msg_1"


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ({"command": "/deploy", "text": "a b"}, [("/deploy", {"command": "/deploy", "text": "a b"})]),
        (
            {"payload": '{"type": "block_actions"}'},
            [("block_actions", {"type": "block_actions", "payload": '{"type": "block_actions"}'})],
        ),
        ({"ssl_check": "1"}, []),
    ],
)
def test_slack_forms(form: dict[str, str], expected: list[Any]) -> None:
    body, timestamp = urlencode(form), str(int(time.time()))
    signature = SignatureVerifier(SECRET).generate_signature(timestamp=timestamp, body=body)
    assert (
        post("slack/", body, FORM, {"x-slack-signature": signature, "x-slack-request-timestamp": timestamp})
        == 200
    )
    assert [(each.type, each.data) for each in handled("slack")] == expected


def test_postmark_inbound_email() -> None:
    post("postmark/", '{"FromFull": {"Email": "a@example.com"}}', JSON, {"authorization": "Basic YTpi"})
    assert [each.type for each in handled("postmark")] == ["Inbound"]


@pytest.mark.parametrize(
    ("form", "event_type"),
    [
        ({"RecordingStatus": "failed"}, "recording.failed"),
        ({"EventType": "onMessageAdded"}, "onMessageAdded"),
        ({"StatusCallbackEvent": "participant-join"}, "participant-join"),
        ({"EventType": "READ", "MessageStatus": "read"}, "read"),
    ],
)
def test_twilio_types(form: dict[str, str], event_type: str) -> None:
    signature = RequestValidator(SECRET).compute_signature("http://testserver/webhooks/in/twilio/", form)
    post("twilio/", urlencode(form), FORM, {"x-twilio-signature": signature})
    assert [(each.type, each.proves) for each in handled("twilio")] == [(event_type, Proof.UNKNOWN)]


def test_overlapping_twilio_batches_are_split_and_deduplicated() -> None:
    events = [{"id": f"EZ{index}", "type": "com.twilio.messaging.message.delivered"} for index in range(3)]
    for body in (json.dumps(events[:2]), json.dumps(events[1:])):
        post_twilio_json(body)
    webhooks = sorted(handled("twilio", "com.twilio.*"), key=lambda each: each.id)
    assert [(each.data, each.proves) for each in webhooks] == [(event, Proof.DELIVERED) for event in events]


def test_github_form_is_parsed_and_keeps_its_payload_field() -> None:
    body = urlencode({"payload": '{"action": "opened"}'})
    post("github/", body, FORM, {**headers_of("github", "1", body), "x-github-event": "issues"})
    [webhook] = handled("github", "issues.opened")
    assert webhook.data == {"action": "opened", "payload": '{"action": "opened"}'}


@pytest.mark.parametrize(
    ("body", "content_type"),
    [('{"action": "opened"}', FORM), (urlencode({"payload": '{"action": "opened"}'}), FORM.title())],
    ids=["JSON labeled as a form", "uppercase content type"],
)
def test_type_and_data_come_from_the_same_payload(body: str, content_type: str) -> None:
    headers = {**headers_of("github", "1", body), "x-github-event": "issues"}
    assert post("github/", body, content_type, headers) == 200
    (event,) = handled("github")
    assert (event.type, event.data["action"]) == ("issues.opened", "opened")


def test_second_account_inherits_outcomes(monkeypatch: pytest.MonkeyPatch) -> None:
    webhook = InboundWebhook("stripe-eu", "invoice.paid", b"{}")
    assert webhook.proves == Proof.PAID
    monkeypatch.setitem(PROOFS, "stripe-eu", {"invoice.paid": Proof.UNKNOWN})
    assert webhook.proves == Proof.UNKNOWN


def test_shopify_trigger_time_reaches_handlers() -> None:
    headers = {**headers_of("shopify", "1", "{}"), "X-Shopify-Triggered-At": "2026-01-02T03:04:05Z"}
    post("shopify/", "{}", JSON, headers)
    assert handled("shopify")[0].headers["x-shopify-triggered-at"] == "2026-01-02T03:04:05Z"


@pytest.mark.parametrize("types", [(), ("*",), ("com.twilio.*",)])
def test_every_event_streams_handler_receives_objects(types: tuple[str, ...]) -> None:
    events = [{"id": f"EZ{index}", "type": "com.twilio.messaging.message.sent"} for index in range(2)]
    post_twilio_json(json.dumps(events))
    assert sorted(each.data["id"] for each in handled("twilio", *types)) == ["EZ0", "EZ1"]


@pytest.mark.parametrize(("form", "body"), [("batch", b'[{"id": "EZ0"}]'), ("untyped", b'{"id": "EZ0"}')])
def test_stored_form_of_a_body_is_hidden_from_handlers(form: str, body: bytes) -> None:
    InboundEvent.objects.create(
        provider="twilio", event_id="1", type="a", body=body, headers={":legacy": form}
    )
    assert [(each.data, each.headers) for each in handled("twilio")] == [({"id": "EZ0"}, {})]


@pytest.mark.parametrize(
    ("provider", "unusual", "usual"),
    [
        ("twilio", "RecordingStatus=failed", "CallStatus=failed"),
        ("slack", "command=%2Fdeploy", '{"event_id": "1", "event": {"type": "message"}}'),
        ("postmark", '{"MessageStream": "inbound"}', '{"RecordType": "Delivery"}'),
    ],
)
def test_handler_for_the_empty_type_gets_no_typed_events(provider: str, unusual: str, usual: str) -> None:
    timestamp, url = str(int(time.time())), "http://testserver/webhooks/in/twilio/"
    for body in (unusual, usual):
        headers = {
            "authorization": "Basic YTpi",
            "x-slack-request-timestamp": timestamp,
            "x-slack-signature": SignatureVerifier(SECRET).generate_signature(timestamp=timestamp, body=body),
            "x-twilio-signature": RequestValidator(SECRET).compute_signature(url, dict(parse_qsl(body))),
        }
        assert post(f"{provider}/", body, JSON if body.startswith("{") else FORM, headers) == 200
    assert handled(provider, "") == []
    assert InboundEvent.objects.exclude(type="").count() == 2


@pytest.mark.parametrize(
    ("allowed_hosts", "host", "signed_origin", "status"),
    [
        (["api.shop.test"], "api.shop.test", "https://api.shop.test", 200),
        (["api.shop.test"], "api.shop.test", "http://api.shop.test", 200),
        (["api.shop.test"], "api.shop.test:8443", "https://api.shop.test:8443", 200),
        ([".shop.test"], "acme.shop.test", "https://acme.shop.test", 200),
        (["*", "api.shop.test"], "api.shop.test", "https://api.shop.test", 200),
        (["*"], "internal", "https://www.shop.test", 200),
        (["internal"], "internal:99999", "https://www.shop.test", 200),
        (["*"], "other.test", "https://other.test", 401),
        (["*", "api.shop.test"], "other.test", "https://other.test", 401),
        ([".shop.test"], "acme.shop.test", "https://globex.shop.test", 401),
    ],
)
def test_twilio_can_call_any_named_host(settings, allowed_hosts, host, signed_origin, status):
    settings.ALLOWED_HOSTS = allowed_hosts
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": "https://www.shop.test"}
    form = {"MessageStatus": "delivered"}
    signature = RequestValidator(SECRET).compute_signature(f"{signed_origin}/webhooks/in/twilio/?a=1", form)
    assert (
        post("twilio/?a=1", urlencode(form), FORM, {"host": host, "x-twilio-signature": signature}) == status
    )


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("slack/", "ssl_check=1&token=abc", 200),
        ("slack/", "ssl_check=1&command=/deploy", 200),
        ("slack/", "ssl_check=0&command=/deploy", 401),
        ("slack/", "command=/deploy&text=ssl_check%3D1", 401),
        ("slack/", '{"type": "url_verification", "challenge": "&ssl_check=1&"}', 401),
        ("github/", "ssl_check=1", 401),
    ],
)
def test_unsigned_certificate_check_of_slack_succeeds_and_stores_nothing(path, body, status):
    assert post(path, body, FORM) == status
    assert not InboundEvent.objects.exists()


def test_shopify_action_and_handle_reach_handlers():
    headers = {"shopify-topic": "Product", "shopify-action": "update", "shopify-handle": "prices"}
    post("shopify/", "{}", JSON, headers_of("shopify", "1", "{}") | headers)
    (event,) = handled("shopify", "Product")
    assert headers.items() <= event.headers.items()
