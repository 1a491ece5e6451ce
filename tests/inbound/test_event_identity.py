"""Distinct events of a provider all reach their handlers, and retries do not."""

import base64
import json
import time
from hashlib import sha256
from typing import Any
from urllib.parse import urlencode

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from django.test import Client
from twilio.request_validator import RequestValidator

from tests.support.providers.signing import SECRET, SENDGRID_KEY, handled, headers_of, sign
from webhooks_app.actions.access.actor import operator
from webhooks_app.inbound import store
from webhooks_app.inbound.actions import erase_body
from webhooks_app.models import InboundEvent

pytestmark = pytest.mark.django_db

SMS = {"SmsStatus": "received", "Body": "hi"}


@pytest.fixture(autouse=True)
def project(settings: Any) -> None:
    settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": "tests.support.providers.signing.secret_of"}


def post(provider: str, body: str | bytes, headers: dict[str, str] | None = None) -> None:
    response = Client().post(f"/webhooks/in/{provider}/", body, "application/json", headers=headers)
    assert response.status_code == 200


@pytest.mark.parametrize("body", ['{"event_type":"stock.changed","sku":1}', "{not json"])
@pytest.mark.parametrize("provider", ["standard", "svix", "github", "shopify"])
def test_event_without_a_type_keeps_its_id(provider: str, body: str) -> None:
    for event_id in ("msg_1", "msg_2", "msg_1"):
        post(provider, body, headers_of(provider, event_id, body))
    assert sorted(event.id for event in handled(provider)) == ["msg_1", "msg_2"]
    assert list(InboundEvent.objects.order_by("pk").values_list("repeats", flat=True)) == [1, 0]


def test_mailgun_token_cannot_be_reused_with_an_untyped_body() -> None:
    now = str(int(time.time()))
    signature = {"timestamp": now, "token": "t", "signature": sign(f"{now}t").hex()}
    for data in ({"event": "delivered"}, {}):
        post("mailgun", json.dumps({"signature": signature, "event-data": data}))
    assert [event.type for event in handled("mailgun")] == ["delivered"]


@pytest.mark.parametrize("pattern", ["v2.core.account[requirements].updated", "*[requirements].*"])
def test_brackets_in_a_handler_pattern_are_literal(pattern: str) -> None:
    for kind in ("v2.core.account[requirements].updated", "v2.core.accountr.updated"):
        body, now = json.dumps({"id": kind, "type": kind}), int(time.time())
        post("stripe", body, {"stripe-signature": f"t={now},v1={sign(f'{now}.{body}').hex()}"})
    assert [event.type for event in handled("stripe", pattern)] == ["v2.core.account[requirements].updated"]


def post_sendgrid(body: bytes) -> None:
    now, prefix = str(int(time.time())), "x-twilio-email-event-webhook"
    signature = base64.b64encode(SENDGRID_KEY.sign(now.encode() + body, ec.ECDSA(SHA256()))).decode()
    post("sendgrid", body, {f"{prefix}-timestamp": now, f"{prefix}-signature": signature})


@pytest.mark.parametrize(
    ("item", "kind", "reason"),
    [
        (b'{"event":"unsubscribe"}', "unsubscribe", "The event has no ID."),
        (b'{"sg_event_id":"b"}', "", "The event has no type."),
        (b"null", "", "The item is not a JSON object."),
        (b"[" * 50_000 + b"]" * 50_000, "", "The item is not a JSON object."),
        (b'{"sg_event_id":"b","event":"open","useragent":"\xff"}', "open", ""),
    ],
    ids=["no ID", "no type", "null", "nested", "not UTF-8"],
)
def test_sendgrid_items_are_stored_separately_and_unchanged(item: bytes, kind: str, reason: str) -> None:
    good = rb'{"event":"bounce","sg_event_id":"a","price":10.50,"n":1.123456789012345678,"s":"\"],{\\"}'
    for _ in range(2):
        post_sendgrid(b"[%b,\r\n%b]\r\n" % (good, item))
    assert [event.body for event in handled("sendgrid", "bounce")] == [good]
    odd = InboundEvent.objects.get(state="ignored")
    assert (bytes(odd.body), odd.type, odd.error, odd.repeats) == (item, kind, reason, 1)


def adyen_item(account: str = "ShopEU", value: int | None = 100, **unsigned: Any) -> str:
    amount = {"value": value, "currency": "EUR"} if value else None
    signature = sign(f"7::{account}::{f'{value}:EUR' if value else ':'}:CHARGEBACK:true")
    item = {"pspReference": "7", "merchantAccountCode": account, "eventCode": "CHARGEBACK", "success": "true"}
    data = {"hmacSignature": base64.b64encode(signature).decode()}
    return json.dumps({**item, "amount": amount, "additionalData": data, **unsigned})[:-1] + ',"rate":1.10}'


def post_adyen(*items: str) -> None:
    wrapped = ",".join(f'{{"NotificationRequestItem": {item}}}' for item in items)
    post("adyen", f'{{"live": "true", "notificationItems": [{wrapped}]}}')


@pytest.mark.parametrize("batched", [False, True])
def test_adyen_items_with_different_signed_fields_are_distinct(batched: bool) -> None:
    items = [adyen_item(), adyen_item("ShopUS"), adyen_item(value=50), adyen_item(value=None)]
    for batch in [items] if batched else [[item] for item in items]:
        post_adyen(*batch)
    post_adyen(*reversed(items), adyen_item(eventDate="later"))
    events = {event.id: event.body.decode() for event in handled("adyen", "CHARGEBACK.true")}
    assert sorted(events.values()) == sorted(items)
    assert events["7.CHARGEBACK.true"] == items[0]


def test_adyen_retry_of_an_erased_event_is_distinguished_from_a_new_event() -> None:
    post_adyen(adyen_item())
    erase_body(operator("command", "tests"), InboundEvent.objects.get())
    post_adyen(adyen_item("ShopUS"))
    post_adyen(adyen_item())
    assert [event.data["merchantAccountCode"] for event in handled("adyen")] == ["ShopUS"]


def test_adyen_event_survives_a_concurrent_request_with_the_same_id(monkeypatch: pytest.MonkeyPatch) -> None:
    assign_ids = store.assign_ids

    def assign_and_interleave(*args: Any) -> Any:
        assigned = assign_ids(*args)
        monkeypatch.setattr(store, "assign_ids", assign_ids)
        post_adyen(adyen_item("ShopUS"))
        return assigned

    monkeypatch.setattr(store, "assign_ids", assign_and_interleave)
    post_adyen(adyen_item())
    assert list(InboundEvent.objects.values_list("repeats", flat=True)) == [0, 0]


def twilio_headers(tail: str) -> dict[str, str]:
    url = f"http://testserver/webhooks/in/twilio/{tail}"
    return {"x-twilio-signature": RequestValidator(SECRET).compute_signature(url, SMS)}


def post_twilio(tail: str, **extra: Any) -> Any:
    extra.setdefault("headers", twilio_headers(tail))
    return Client().post(
        f"/webhooks/in/twilio/{tail}", urlencode(SMS), "application/x-www-form-urlencoded", **extra
    )


def test_twilio_receives_twiml() -> None:
    response = post_twilio("")
    assert response["Content-Type"] == "text/xml"
    assert response.content == b'<?xml version="1.0" encoding="UTF-8"?><Response/>'


def test_twilio_query_distinguishes_events_and_reaches_handlers() -> None:
    body = urlencode(SMS).encode()
    # A row without a fingerprint must not suppress the events that have the same body.
    event_id = f"sha256:{sha256(body).hexdigest()}"
    InboundEvent.objects.create(provider="twilio", event_id=event_id, body=body, state="processed")
    for order in ("6", "7", "8", "7", "a|b"):
        assert post_twilio(f"?order={order}").status_code == 200
    assert sorted(event.query["order"] for event in handled("twilio")) == ["6", "7", "8", "a|b"]


@pytest.mark.parametrize(
    ("encoded", "tenant"),
    [("a%40b", "a@b"), ("a@b", "a@b"), ("%2B49", "+49"), ("a=b", "a=b"), ("%C3%BC", "ü")],
)
def test_twilio_signature_is_verified_for_common_path_encodings(encoded: str, tenant: str) -> None:
    assert post_twilio(f"{encoded}/").status_code == 200
    assert InboundEvent.objects.get().tenant_id == tenant


def test_raw_path_is_used_only_if_it_names_the_same_tenant() -> None:
    raw = {"RAW_URI": "/webhooks/in/twilio/a%2bb@c/", "headers": twilio_headers("a%2bb@c/")}
    assert post_twilio("a%2bb@c/", **raw).status_code == 200
    assert post_twilio("other/", **raw).status_code == 401


def test_provider_secret_is_trimmed(settings: Any) -> None:
    settings.WEBHOOKS = {"INBOUND_SECRETS": {"github": f"\ufeff{SECRET}\u200b\n"}}
    post("github", "{}", headers_of("github", "1", "{}"))
    assert [event.id for event in handled("github")] == ["1"]
