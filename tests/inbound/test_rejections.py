"""The log says why a request was rejected, the response does not, and a scanner causes no alert."""

import json
import logging

import pytest
from django.test import Client

from tests.conformance.monitoring import Monitor
from tests.support.pipeline.fixtures import clock
from tests.support.providers.requests import CERTIFICATE, NOW, REQUESTS
from tests.support.providers.signing import secret_of
from webhooks_app.inbound import rejections, views
from webhooks_app.inbound.providers import PROVIDERS, certificates
from webhooks_app.ops.doctor import CHECKS
from webhooks_app.worker.sweep import run_sweep

__all__ = ["clock"]

pytestmark = pytest.mark.django_db

SAMPLES = {sample.provider: sample for sample in reversed(REQUESTS.values())}
RESPONSE = {"code": "no_match", "detail": "the request's signature is missing or invalid"}
SIGNATURE_HEADERS = {
    "github": "x-hub-signature-256",
    "paypal": "paypal-transmission-sig",
    "postmark": "authorization",
    "sendgrid": "x-twilio-email-event-webhook-signature",
    "shopify": "x-shopify-hmac-sha256",
    "slack": "x-slack-signature",
    "standard": "webhook-signature",
    "stripe": "stripe-signature",
    "twilio": "x-twilio-signature",
}
OTHER_SECRETS = {
    "adyen": "abcdef",
    "postmark": "other:password",
    "sendgrid": secret_of("sendgrid", None),
    "sns": "arn:aws:sns:eu-west-1:1:other",
}
MISMATCHES = {"postmark": "the name or password does not match", "sns": "the message is from another topic"}
MAX_AGES = {
    **dict.fromkeys(("resend", "slack", "standard", "stripe"), "300"),
    **dict.fromkeys(("mailgun", "paypal", "sendgrid", "sns"), "604,800"),
}


@pytest.fixture(autouse=True)
def project(monkeypatch):
    monkeypatch.setattr(certificates, "fetch_certificate", lambda url: CERTIFICATE.encode())


def list_messages(caplog):
    return [record.message for record in caplog.records if record.name == "webhooks_app.inbound"]


@pytest.fixture
def reject(settings, caplog, monkeypatch):
    """Return a function that sends a changed sample, and returns the logged reason for its rejection."""

    def send(provider, *, secrets=None, late=0, body=None, without=""):
        sample = SAMPLES[provider]
        secrets = [sample.secret] if secrets is None else secrets
        settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": {provider: secrets}}
        monkeypatch.setattr(views, "now", lambda: NOW + late)
        headers = {name: value for name, value in sample.headers.items() if name != without}
        content_type = headers.pop("content-type")
        caplog.clear()
        caplog.set_level(logging.DEBUG)
        url = f"/webhooks/in/{provider}/?token=private"
        response = Client().post(url, (body or sample.body).encode(), content_type, headers=headers)
        assert (response.status_code, response.json()) == (401, RESPONSE)
        for text in (
            *(secret for secret in secrets if len(secret) > 3),
            sample.body,
            "private",
            headers.get(SIGNATURE_HEADERS.get(provider), "private"),
        ):
            assert text not in caplog.text
        (message,) = list_messages(caplog)
        assert message.startswith(f"Rejected a webhook for {provider}: ")
        return message.partition(": ")[2].removesuffix(".")

    return send


def test_every_built_in_provider_has_a_sample():
    assert {id(PROVIDERS[name]) for name in SAMPLES} == set(map(id, PROVIDERS.values()))


@pytest.mark.parametrize("provider", SAMPLES)
def test_wrong_secret(reject, provider):
    secret = OTHER_SECRETS.get(provider, "whsec_QUJD")
    assert reject(provider, secrets=[secret]).startswith(
        MISMATCHES.get(provider, "the signature does not match")
    )
    assert reject(provider, secrets=[]).startswith("the secret is empty")


@pytest.mark.parametrize(("provider", "header"), SIGNATURE_HEADERS.items())
def test_missing_header(reject, provider, header):
    assert reject(provider, without=header).startswith(f"the header {header} is missing")


@pytest.mark.parametrize(("provider", "seconds"), MAX_AGES.items())
def test_timestamp_is_the_reason_even_during_a_rotation(reject, provider, seconds):
    secrets = [OTHER_SECRETS.get(provider, "whsec_QUJD"), SAMPLES[provider].secret]
    assert (
        reject(provider, secrets=secrets, late=10**6) == f"the timestamp is more than {seconds} seconds old"
    )
    assert reject(provider, late=-(10**6)) == f"the timestamp is more than {seconds} seconds in the future"


def test_other_reasons(reject):
    message = json.loads(SAMPLES["sns"].body)
    assert reject("sns", body=json.dumps(message | {"Message": "x"})) == "the signature does not match"
    assert "not Amazon's" in reject("sns", body=json.dumps(message | {"SigningCertURL": "https://x.test/"}))
    assert "malformed" in reject("sns", body="private")
    assert reject("mailgun", body="{}") == "the body has no signature"
    assert "no hmacSignature" in reject(
        "adyen", body='{"notificationItems": [{"NotificationRequestItem": {}}]}'
    )
    assert reject("adyen", secrets=["not hex"]) == "the secret is not valid for this provider"
    assert reject("shopify", body="<private/>") == "the body is not a JSON object"
    assert reject("twilio").endswith("(the URL is taken to be http://testserver/webhooks/in/twilio/)")


def test_oversized_body_and_unknown_account_are_logged(settings, caplog):
    settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": {"github": "x"}, "INBOUND_MAX_BODY_BYTES": 1}
    paths = ("github/", "stripe/a%0Ab/")
    assert [Client().post(f"/webhooks/in/{path}", "{}", "text/plain").status_code for path in paths] == [
        413,
        404,
    ]
    assert list_messages(caplog) == [
        "Rejected a webhook for github: the body is larger than 1 bytes (INBOUND_MAX_BODY_BYTES).",
        "Rejected a webhook for stripe/a\\u000ab: INBOUND_SECRETS has no such account.",
    ]


def get_any_secret(provider, tenant):
    return "whsec_QUJD" if provider == "stripe" else None


def test_log_is_limited_whatever_names_are_tried(settings, caplog, monkeypatch):
    monkeypatch.setattr("time.monotonic", lambda: 1.0)
    settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": f"{__name__}.get_any_secret"}
    client = Client()
    for number in range(rejections.MAX_MESSAGES_PER_MINUTE + 1):
        client.post(f"/webhooks/in/name-{number}/")
    client.post("/webhooks/in/stripe/")
    client.post("/webhooks/in/stripe/")
    assert len(list_messages(caplog)) == 2
    for number in range(rejections.MAX_MESSAGES_PER_MINUTE + 1):
        client.post(f"/webhooks/in/stripe/{number}/")
    assert len(list_messages(caplog)) == rejections.MAX_MESSAGES_PER_MINUTE
    monkeypatch.setattr("time.monotonic", lambda: 62.0)
    client.post("/webhooks/in/stripe/")
    assert len(list_messages(caplog)) == rejections.MAX_MESSAGES_PER_MINUTE + 1


def test_scanned_installation_stays_quiet(settings, caplog, clock):
    accounts = {name: sample.secret for name, sample in SAMPLES.items()}
    accounts["whatsapp"] = {"scheme": "tests.support.providers.classes.WhatsApp", "secrets": ["x"]}
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "INBOUND_SECRETS": accounts,
        "ALERT_EMAILS": ["ops@example.com"],
    }
    monitor = Monitor()

    def diagnose():
        run_sweep("default")
        return [
            finding.level for name, check, _ in CHECKS if name.startswith("inbound") for finding in check()
        ]

    before = diagnose()
    client = Client()
    for _ in range(2):
        for name in (*accounts, "wp-admin", "stripe/.env"):
            url = f"/webhooks/in/{name}/?id=1'--"
            responses = [client.get(url), client.head(url), client.post(url, {"file": "x"})]
            responses += [client.post(url, body, "application/json") for body in (b"{}", b"[]", b"\xff\x00")]
            assert {response.status_code for response in responses} <= {401, 404, 405}
        clock.advance(minutes=20)
        assert diagnose() == before
        assert monitor.alerts() == []
    assert max(record.levelno for record in caplog.records) == logging.WARNING
