"""The inbound view verifies a request and stores its events once before it responds."""

import hmac
import json
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO
from typing import Any

import pytest
from django.conf import settings
from django.db import connection
from django.http import HttpResponse
from django.test import Client, override_settings

from tests.support.providers.requests import CERTIFICATE, NOW, REQUESTS, Genuine
from webhooks_app.inbound import views, webhook_handler
from webhooks_app.inbound.providers import certificates, compute_digest_id
from webhooks_app.models import InboundEvent

STRIPE = REQUESTS["stripe"]


def secrets_of(provider: str, tenant: str | None) -> Any:
    """A project's lookup function that returns a different secret for each tenant."""
    if tenant == "acme":
        return {"scheme": "stripe", "secrets": [STRIPE.secret]}
    return None if tenant else "common"


def configured(**secrets: Any) -> Any:
    return override_settings(WEBHOOKS={"INBOUND_SECRETS": secrets, "TESTING": True})


@pytest.fixture(autouse=True)
def signing_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Set the clock to the time at which the requests were signed."""
    monkeypatch.setattr(views, "now", lambda: float(NOW))


def send(request: Genuine = STRIPE, path: str = "/webhooks/in/stripe/", **more: Any) -> HttpResponse:
    headers = {name: value for name, value in request.headers.items() if name != "content-type"}
    body = more.pop("body", request.body)
    response: Any = Client().post(
        path, body.encode(), content_type=request.headers["content-type"], headers={**headers, **more}
    )
    return response


@pytest.mark.django_db
def test_event_is_stored_once() -> None:
    with configured(stripe=STRIPE.secret):
        assert [send().status_code for _ in range(3)] == [200, 200, 200]
        assert send(path="/webhooks/in/stripe").status_code == 200
    event = InboundEvent.objects.get()
    assert (event.provider, event.tenant_id, event.event_id) == ("stripe", "", "evt_1")
    assert (event.type, bytes(event.body or b"").decode()) == ("invoice.paid", STRIPE.body)
    assert (event.state, event.repeats) == ("pending", 3)
    assert event.headers == STRIPE.headers


@pytest.mark.django_db
@pytest.mark.parametrize("request_", REQUESTS.values(), ids=REQUESTS)
def test_each_provider_is_served(request_: Genuine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificates, "fetch_certificate", lambda url: CERTIFICATE.encode())
    path = request_.url.removeprefix("https://shop.example").replace("/in/x/", f"/in/{request_.provider}/")
    settings = {"INBOUND_SECRETS": {request_.provider: request_.secret}, "SITE_URL": "https://shop.example"}
    with override_settings(WEBHOOKS={**settings, "TESTING": True}):
        assert send(request_, path, body=request_.body + " ").status_code in {401, 200}
        InboundEvent.objects.all().delete()
        assert send(request_, path).status_code == 200
    stored = list(InboundEvent.objects.order_by("event_id").values_list("event_id", "type"))
    assert [list(each) for each in stored] == [
        [key or compute_digest_id(request_.body.encode()), kind] for key, kind in request_.events
    ]
    for headers in InboundEvent.objects.values_list("headers", flat=True):
        assert "authorization" not in headers
        assert request_.secret not in headers.values()


@pytest.mark.django_db
def test_invalid_request_is_rejected() -> None:
    with configured(stripe=STRIPE.secret, github="", slack=["", " "], svix="not base64", adyen="xyz"):
        assert send(body=STRIPE.body + " ").status_code == 401
        assert send(body="").status_code == 401
        for name in ("github", "slack", "svix", "adyen"):
            for request_ in REQUESTS.values():
                assert send(request_, f"/webhooks/in/{name}/").status_code == 401
        assert send(path="/webhooks/in/paypal/").status_code == 404
        assert send(path="/webhooks/in/stripe/acme/").status_code == 404
        assert Client().get("/webhooks/in/stripe/").status_code == 405
        with override_settings(WEBHOOKS={**settings.WEBHOOKS, "INBOUND_MAX_BODY_BYTES": 10}):
            assert send().status_code == 413
    assert not InboundEvent.objects.exists()


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("body", "id", "kind"),
    [
        ('{"id": "a\\u0000\\ud800b", "type": "\\u202ex"}', "a\\u0000\\ud800b", "\\u202ex"),
        (json.dumps({"id": "x" * 300, "type": "t" * 300}), None, "t" * 128),
        ("[1]", None, ""),
        ("\x00\xff", None, ""),
        ('{"id": {}, "type": 7}', None, "7"),
        ("[" * 50_000, None, ""),
    ],
)
def test_verified_event_of_any_format_is_stored(body: str, id: str | None, kind: str) -> None:
    signature = hmac.digest(b"k", f"{NOW}.{body}".encode(), "sha256").hex()
    with configured(stripe="k"):
        response = send(body=body, **{"stripe-signature": f"t={NOW},v1={signature}"})
    assert response.status_code == 200
    event = InboundEvent.objects.get()
    assert event.event_id == id or (id is None and event.event_id.startswith("sha256:"))
    assert (event.type, bytes(event.body or b"")) == (kind, body.encode())


@pytest.mark.django_db
def test_chunked_body_that_the_server_has_not_decoded_is_not_stored_as_empty() -> None:
    headers = {"authorization": "Basic YTpi", "transfer-encoding": "chunked"}
    with configured(postmark="a:b"):
        assert Client().generic("POST", "/webhooks/in/postmark/", headers=headers).status_code == 411
    assert not InboundEvent.objects.exists()


@pytest.mark.django_db
@pytest.mark.parametrize(("size", "status"), [(2_000, 200), (2_001, 413)])
def test_chunked_body_is_stored_whole_or_not_at_all(configure, size, status):
    """Postmark does not sign the body, so a truncated one would be accepted."""
    configure(INBOUND_SECRETS={"postmark": "a:b"}, INBOUND_MAX_BODY_BYTES=2_000)
    body = b"{}".ljust(size)
    headers = {"authorization": "Basic YTpi", "transfer-encoding": "chunked"}
    environ = {"wsgi.input": BytesIO(body), "wsgi.input_terminated": True}
    response = Client().generic("POST", "/webhooks/in/postmark/", headers=headers, **environ)
    assert response.status_code == status
    assert [bytes(event.body) for event in InboundEvent.objects.all()] == ([body] if status == 200 else [])


@pytest.mark.django_db
def test_tenants_have_secrets_of_their_own() -> None:
    with override_settings(WEBHOOKS={"INBOUND_SECRETS": f"{__name__}.secrets_of"}):
        assert send(path="/webhooks/in/shop/acme/").status_code == 200
        assert send(path="/webhooks/in/stripe/").status_code == 401
        assert send(path="/webhooks/in/stripe/globex/").status_code == 404
    with configured(**{"stripe/globex": STRIPE.secret}):
        assert send(path="/webhooks/in/stripe/globex/").status_code == 200
        assert send(path="/webhooks/in/stripe/acme/").status_code == 404
    assert set(InboundEvent.objects.values_list("provider", "tenant_id")) == {
        ("shop", "acme"),
        ("stripe", "globex"),
    }


@pytest.mark.django_db
def test_slack_challenge_is_echoed() -> None:
    body = '{"type": "url_verification", "challenge": "3eZb"}'
    signature = hmac.digest(b"k", f"v0:{NOW}:{body}".encode(), "sha256").hex()
    with configured(slack="k"):
        signed = {"x-slack-signature": f"v0={signature}", "x-slack-request-timestamp": str(NOW)}
        response = send(REQUESTS["slack"], "/webhooks/in/slack/", body=body, **signed)
    assert (response.content, response["Content-Type"]) == (b"3eZb", "text/plain")
    assert not InboundEvent.objects.exists()


@pytest.mark.django_db
def test_unavailable_certificate_returns_a_retryable_status(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Amazon does not retry after a 4xx response."""
    certificates._keys.clear()
    sns = REQUESTS["sns, version 2"]
    # SSRF protection also applies to certificate downloads.
    settings = {"TESTING": True, "STATIC_HOSTS": {"sns.eu-west-1.amazonaws.com": ["127.0.0.1"]}}
    with override_settings(WEBHOOKS={**settings, "INBOUND_SECRETS": {"sns": sns.secret}}):
        assert send(sns, "/webhooks/in/sns/").status_code == 503
    assert "ssrf_blocked" in caplog.text


@pytest.mark.django_db(transaction=True)
def test_concurrent_duplicates_create_one_row() -> None:
    batch = REQUESTS["sendgrid"]

    def one(number: int) -> int:
        try:
            if number % 2:
                return send().status_code
            return send(batch, "/webhooks/in/sendgrid/").status_code
        finally:
            connection.close()

    with configured(stripe=STRIPE.secret, sendgrid=batch.secret), ThreadPoolExecutor(20) as pool:
        assert set(pool.map(one, range(20))) == {200}
    repeats = dict(InboundEvent.objects.values_list("event_id", "repeats"))
    assert repeats == {"evt_1": 9, "a1": 9, "a2": 9}


@pytest.mark.django_db(transaction=True)
def test_inline_queue_runs_the_handler_before_the_response() -> None:
    seen: list[str] = []
    webhook_handler("stripe")(lambda webhook: seen.append(webhook.id))
    with override_settings(
        WEBHOOKS={"INBOUND_SECRETS": {"stripe": STRIPE.secret}, "QUEUE": "inline", "TESTING": True}
    ):
        assert send().status_code == 200
    assert seen == ["evt_1"]
