"""A provider's test event that arrives at a live account runs only the handlers that ask for it."""

import json
import time

import pytest
from django.apps import apps
from django.test import Client

from webhooks_app.core.secrets.inbound import parse_accounts
from webhooks_app.inbound import Proof, handlers, webhook_handler
from webhooks_app.inbound.processing import process_due
from webhooks_app.inbound.providers.base import hmac_base64, hmac_hex
from webhooks_app.models import InboundEvent
from webhooks_app.testing import receive

pytestmark = pytest.mark.django_db

SECRET = "whsec_1"
LIVE = {"id": "evt_1", "type": "invoice.paid", "livemode": True, "account": "acct_1"}
TEST = {**LIVE, "livemode": False}


@pytest.fixture(autouse=True)
def production(monkeypatch):
    monkeypatch.setattr(apps.get_app_config("webhooks_app"), "debug_at_startup", False)


def get_account(provider, tenant):
    return {"scheme": "stripe", "secrets": SECRET, "sandbox": tenant == "sandbox"}


def post(path, data, **headers):
    """Post a body with the signatures of Stripe and Shopify, and call the handlers."""
    body = json.dumps(data)
    now = int(time.time())
    headers["stripe-signature"] = f"t={now},v1={hmac_hex(SECRET.encode(), f'{now}.{body}'.encode())}"
    headers["x-shopify-hmac-sha256"] = hmac_base64(SECRET.encode(), body.encode())
    assert (
        Client().post(f"/webhooks/in/{path}/", body, "application/json", headers=headers).status_code == 200
    )
    assert process_due() == []


def record(provider, *types):
    seen = []
    webhook_handler(provider, *types)(lambda webhook: seen.append((webhook.type, webhook.proves)))
    return seen


@pytest.mark.parametrize("path", ["stripe", "stripe/acme", "billing"])
@pytest.mark.parametrize("types", [(), ("*",), ("*.paid",), ("invoice.paid",), ("t*",)])
def test_live_handler_is_not_called(configure, path, types):
    configure(INBOUND_SECRETS={path: {"scheme": "stripe", "secrets": [SECRET]}})
    seen = record(path.partition("/")[0], *types)
    post(path, TEST)
    assert seen == []
    assert InboundEvent.objects.values_list("type", "state").get() == ("test-mode:invoice.paid", "ignored")


@pytest.mark.parametrize(
    ("fields", "is_marked"),
    [
        ({"livemode": False, "account": "acct_1"}, True),
        ({"livemode": False, "context": "acct_1"}, True),
        ({"livemode": False, "context": None}, False),
        ({"livemode": False}, False),
        ({"livemode": True, "account": "acct_1"}, False),
        ({"account": "acct_1"}, False),
    ],
)
def test_only_a_connected_account_sends_test_events_to_a_live_endpoint(configure, fields, is_marked):
    configure(INBOUND_SECRETS={"stripe": SECRET})
    live = record("stripe")
    tests = record("stripe", "test-mode:*")
    post("stripe", {"id": "evt_1", "type": "invoice.paid", **fields})
    receive("stripe", {"id": "evt_2", "type": "invoice.paid", **fields})
    assert live == ([] if is_marked else [("invoice.paid", Proof.PAID)] * 2)
    assert tests == ([("test-mode:invoice.paid", Proof.UNKNOWN)] * 2 if is_marked else [])


def test_live_event_is_no_duplicate_of_a_test(configure, admin_client):
    configure(INBOUND_SECRETS={"stripe": SECRET})
    seen = record("stripe", "invoice.paid", "test-mode:invoice.paid")
    for data in (TEST, LIVE, TEST, LIVE):
        post("stripe", data)
    assert [event_type for event_type, _ in seen] == ["test-mode:invoice.paid", "invoice.paid"]
    for term, count in (("evt_1", 2), ("test-mode:*", 1)):
        page = admin_client.get("/admin/webhooks_app/inboundevent/", {"q": term})
        assert len(page.context["cl"].result_list) == count
        assert "test-mode:invoice.paid" in page.text


def test_sandbox_handles_test_events_as_usual(configure):
    configure(INBOUND_SECRETS=f"{__name__}.get_account")
    seen = record("stripe")
    for tenant in ("sandbox", "acme"):
        post(f"stripe/{tenant}", TEST)
    assert seen == [("invoice.paid", Proof.PAID)]


def test_development_handles_test_events_as_usual(configure, settings):
    configure(INBOUND_SECRETS={"stripe": SECRET})
    settings.DEBUG = True
    seen = record("stripe")
    post("stripe", TEST)
    assert seen == [("invoice.paid", Proof.PAID)]


def test_staging_server_is_told_once_and_can_have_the_event_resent(configure, caplog):
    handlers._log_limiter.clear()
    configure(INBOUND_SECRETS={"stripe": SECRET})
    seen = record("stripe", "invoice.paid")
    post("stripe", {**TEST, "id": "evt_0", "type": "invoice.created"})
    assert "sandbox" not in caplog.text
    post("stripe", TEST)
    post("stripe", {**TEST, "id": "evt_2"})
    assert caplog.text.count('"sandbox": True') == 1
    configure(INBOUND_SECRETS={"stripe": {"scheme": "stripe", "secrets": SECRET, "sandbox": True}})
    post("stripe", TEST)
    assert seen == [("invoice.paid", Proof.PAID)]


def test_sandbox_must_be_a_boolean():
    with pytest.raises(TypeError, match="sandbox"):
        parse_accounts({"stripe": {"scheme": "stripe", "secrets": SECRET, "sandbox": "False"}})


@pytest.mark.parametrize(("value", "prefix"), [("true", "test-mode:"), ("false", "")])
def test_shopify(configure, value, prefix):
    configure(INBOUND_SECRETS={"shopify": SECRET})
    post("shopify", {"id": 1}, **{"x-shopify-topic": "orders/paid", "x-shopify-test": value})
    assert InboundEvent.objects.get().type == f"{prefix}orders/paid"


@pytest.mark.parametrize(("flag", "prefix"), [(True, "test-mode:"), (False, "")])
def test_mailgun_signature_is_used_once_whatever_the_flag_says(configure, flag, prefix):
    configure(INBOUND_SECRETS={"mailgun": SECRET})
    now = str(int(time.time()))
    signature = {"timestamp": now, "token": "a", "signature": hmac_hex(SECRET.encode(), f"{now}a".encode())}
    for value in (flag, not flag):
        event = {"event": "delivered", "flags": {"is-test-mode": value}}
        post("mailgun", {"signature": signature, "event-data": event})
    assert InboundEvent.objects.get().type == f"{prefix}delivered"
