"""Signature verification for each provider."""

import json
from dataclasses import replace
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import Any

import pytest
from django.test import override_settings

from tests.support.providers.requests import CERTIFICATE, REQUESTS, Genuine
from webhooks_app.actions.retention.prune_records import MIN_DEDUPLICATION_PERIOD
from webhooks_app.inbound.providers import PROVIDERS, CertificateUnavailable, certificates
from webhooks_app.inbound.providers.base import MAX_REUSED_SIGNATURE_AGE_SECONDS, hmac_base64
from webhooks_app.inbound.store import parse_events

from .verifying import incoming, is_accepted

ALL = pytest.mark.parametrize("request_", REQUESTS.values(), ids=REQUESTS)
# The name suffixes of the headers that verification requires.
SIGNED = ("signature", "256", "timestamp", "authorization", "-sig", "-cert-url", "transmission-id")
FRESH = {"stripe", "slack", "standard", "resend"}
# These providers do not sign a timestamp.
UNDATED = {"adyen", "github", "postmark", "shopify", "twilio"}


@pytest.fixture(autouse=True)
def fetched(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Serve the test certificate and record the requested URLs."""
    urls: list[str] = []

    def fetch(url: str) -> bytes:
        urls.append(url)
        return CERTIFICATE.encode()

    monkeypatch.setattr(certificates, "fetch_certificate", fetch)
    certificates._keys.clear()
    return urls


def unavailable(url: str) -> bytes:
    """Simulate a failed download."""
    raise CertificateUnavailable


@ALL
def test_valid_request_is_accepted(request_: Genuine) -> None:
    assert is_accepted(request_)
    assert is_accepted(request_, "another", request_.secret), "a secret is being rotated"
    found = parse_events(PROVIDERS[request_.provider], incoming(request_))
    assert [[event.id, event.type] for event in found] == request_.events


@ALL
def test_tampered_request_is_rejected(request_: Genuine) -> None:
    body = request_.body
    if request_.body_is_signed:
        changed = [body.replace(old, new) for old, new in (("hi", "ho"), ("1", "2"), ("o", "0"), ("7", "8"))]
        assert [is_accepted(replace(request_, body=each)) for each in changed if each != body].count(
            True
        ) == 0
        assert not is_accepted(replace(request_, body=""))
    assert not is_accepted(request_, "another")
    assert not is_accepted(request_, request_.secret[:-1] + "0")
    assert not is_accepted(request_, "")
    assert not is_accepted(replace(request_, body="[" * 100_000, headers={}))
    proofs = [name for name in request_.headers if name.endswith(SIGNED)]
    for name in proofs:
        assert not is_accepted(replace(request_, headers={**request_.headers, name: "\xff=,=ü"}))
        others = {key: value for key, value in request_.headers.items() if key != name}
        assert not is_accepted(replace(request_, headers=others))
    assert proofs or '"signature"' in body.lower() or "hmacSignature" in body


@ALL
def test_old_request_is_rejected_if_each_attempt_is_signed(request_: Genuine) -> None:
    assert is_accepted(request_, late=299)
    for late in (301, -301):
        assert is_accepted(request_, late=late) is (request_.provider not in FRESH)


@ALL
def test_signature_expires_before_its_event_is_pruned(request_: Genuine) -> None:
    assert timedelta(seconds=MAX_REUSED_SIGNATURE_AGE_SECONDS) < MIN_DEDUPLICATION_PERIOD
    assert is_accepted(request_, late=MAX_REUSED_SIGNATURE_AGE_SECONDS + 1) is (request_.provider in UNDATED)


def test_signed_string_cannot_be_split_into_other_fields() -> None:
    """Amazon also signs the messages that an attacker publishes to another topic."""
    theirs, ours = REQUESTS["sns, a text that looks signed"], REQUESTS["sns, version 2"]
    assert is_accepted(theirs)
    genuine = json.loads(theirs.body)
    text, *fields = genuine["Message"].split("\n")
    cut = {"Message": text, **dict(zip(fields[::2], fields[1::2], strict=True))}
    cut["Type"] += "".join(
        f"\n{name}\n{genuine[name]}" for name in ("MessageId", "Timestamp", "TopicArn", "Type")
    )
    assert cut["TopicArn"] == ours.secret
    assert not is_accepted(replace(ours, body=json.dumps(genuine | cut)))


@pytest.mark.parametrize(
    "changes",
    [
        {"pspReference": "9", "amount": {"value": 1130, "currency": "EUR", "pspReference": "7914"}},
        {"success": "false", "amount": {"value": 1130, "currency": "EUR", "success": "true"}},
        {"merchantAccountCode": "A:5", "merchantReference": "R"},
    ],
)
def test_adyen_signature_cannot_be_moved_to_another_order(changes: dict[str, Any]) -> None:
    sample = REQUESTS["adyen"]
    item = json.loads(sample.body)["notificationItems"][0]["NotificationRequestItem"]
    signature = hmac_base64(bytes.fromhex(sample.secret), b"7914::A:5:R:1130:EUR:CAPTURE:true")
    item |= {"merchantReference": "5:R", "additionalData": {"hmacSignature": signature}}
    for sent, is_signed in ((item, True), (item | changes, False)):
        body = json.dumps({"notificationItems": [{"NotificationRequestItem": sent}]})
        assert is_accepted(replace(sample, body=body)) is is_signed


@pytest.mark.parametrize(
    "shown",
    [
        "code=a&shop=evil.example&timestamp=1",
        ' {"="&code=a&shop=evil.example&timestamp=1&z="}',
        "eyJhbGci.eyJpc3Mi",
    ],
)
def test_shopify_signed_query_string_is_rejected(shown: str) -> None:
    """Shopify signs the query string of merchants' redirects with the same secret."""
    sample = REQUESTS["shopify"]
    for body, is_webhook in ((shown, False), ('{"id": 1}', True)):
        signature = hmac_base64(sample.secret.encode(), body.encode())
        headers = {**sample.headers, "x-shopify-hmac-sha256": signature}
        assert is_accepted(replace(sample, body=body, headers=headers)) is is_webhook


@pytest.mark.parametrize(
    "host",
    [
        "us-east-1.amazonaws.com",
        "us-gov-west-1.amazonaws.com",
        "ap-southeast-5.amazonaws.com",
        "cn-north-1.amazonaws.com.cn",
        "eusc-de-east-1.amazonaws.eu",
    ],
)
def test_certificate_urls_of_all_aws_regions_are_accepted(host: str, fetched: list[str]) -> None:
    sample = REQUESTS["sns, version 2"]
    assert is_accepted(replace(sample, body=sample.body.replace("eu-west-1.amazonaws.com", host)))
    assert host in fetched[0]


@pytest.mark.parametrize(
    "url",
    [
        "https://sns.eu-west-1.amazonaws.com.evil.example/SimpleNotificationService-0f.pem",
        "https://evil.example/https://sns.eu-west-1.amazonaws.com/SimpleNotificationService-0f.pem",
        "https://sns.eu-west-1.amazonaws.com:8443/SimpleNotificationService-0f.pem",
        "https://me@sns.eu-west-1.amazonaws.com/SimpleNotificationService-0f.pem",
        "https://bucket.s3.amazonaws.com/SimpleNotificationService-0f.pem",
        "https://sns.s3.amazonaws.com/SimpleNotificationService-0f.pem",
        "https://sns.s3-us-west-2.amazonaws.com/SimpleNotificationService-0f.pem",
        "https://sns.s3.amazonaws.eu/SimpleNotificationService-0f.pem",
        "https://sns.s3-eusc-de-east-1.amazonaws.eu/SimpleNotificationService-0f.pem",
        "https://sns.eusc-de-east-1.amazonaws.eu.evil.example/SimpleNotificationService-0f.pem",
        "http://sns.eu-west-1.amazonaws.com/SimpleNotificationService-0f.pem",
        "https://sns.eu-west-1.amazonaws.com/SimpleNotificationService-0f.pem\\n",
    ],
)
def test_sns_certificates_are_fetched_only_from_amazon(url: str, fetched: list[str]) -> None:
    sample = REQUESTS["sns, version 2"]
    body = sample.body.replace("https://sns.eu-west-1.amazonaws.com/SimpleNotificationService-0f.pem", url)
    assert body != sample.body
    assert not is_accepted(replace(sample, body=body))
    assert not fetched


def test_paypal_certificates_are_fetched_only_from_paypal(fetched: list[str]) -> None:
    sample = REQUESTS["paypal"]
    for url in (
        "https://api.paypal.com.evil.example/c",
        "https://api.paypal.com/../c?x",
        "https://paypal.com/c",
    ):
        assert not is_accepted(replace(sample, headers={**sample.headers, "paypal-cert-url": url}))
    assert not fetched


def test_a_certificate_is_fetched_once(fetched: list[str]) -> None:
    assert is_accepted(REQUESTS["sns, version 1"])
    assert is_accepted(REQUESTS["sns, version 2"])
    assert len(fetched) == 1


def test_cached_certificate_is_used_if_the_refresh_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An attacker can occupy the download lock with made-up URLs."""
    monkeypatch.setattr(certificates, "CACHE_SECONDS", 0.0)
    assert is_accepted(REQUESTS["paypal"])
    monkeypatch.setattr(certificates, "fetch_certificate", unavailable)
    assert is_accepted(REQUESTS["paypal"])


def test_certificate_cache_survives_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    assert is_accepted(REQUESTS["sns, version 1"])
    certificates._keys.clear()
    monkeypatch.setattr(certificates, "fetch_certificate", unavailable)
    assert is_accepted(REQUESTS["sns, version 1"])
    certificates._keys.clear()
    monkeypatch.setattr(certificates, "cache", None)  # Every cache operation now raises an exception.
    with pytest.raises(CertificateUnavailable):
        is_accepted(REQUESTS["sns, version 1"])


def test_certificate_is_fetched_with_the_guarded_transport(monkeypatch: pytest.MonkeyPatch) -> None:
    class Amazon(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if self.path == "/c.pem" else 404)
            self.send_header("Content-Length", str(len(CERTIFICATE)))
            self.end_headers()
            self.wfile.write(CERTIFICATE.encode())

        def log_message(self, *_: object) -> None:
            """Suppress logging."""

    monkeypatch.undo()  # Restore the real download function.
    with HTTPServer(("127.0.0.1", 0), Amazon) as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        port = server.server_port
        settings = {"TESTING": True, "REQUIRE_HTTPS": False, "EXTRA_PORTS": [port]}
        reachable = {"ALLOW_NETWORKS": ["127.0.0.0/8"], "STATIC_HOSTS": {"sns.test": ["127.0.0.1"]}}
        try:
            with override_settings(WEBHOOKS={**settings, **reachable}):
                assert certificates.fetch_certificate(f"http://sns.test:{port}/c.pem") == CERTIFICATE.encode()
                with pytest.raises(CertificateUnavailable, match="status_4xx"):
                    certificates.fetch_certificate(f"http://sns.test:{port}/other.pem")
        finally:
            server.shutdown()
            thread.join()


def test_unavailable_certificate_raises_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificates, "fetch_certificate", unavailable)
    for _ in range(2):
        with pytest.raises(CertificateUnavailable):
            is_accepted(REQUESTS["paypal"])
