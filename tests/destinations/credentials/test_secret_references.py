"""Secret references in signing secrets, headers, logins and OAuth clients."""

import hmac
import threading
from base64 import b64encode
from contextlib import closing
from dataclasses import asdict
from hashlib import sha256

import pytest
import redis
from django.db import transaction
from django.utils import timezone
from standardwebhooks import Webhook

from tests.support.actions.builders import tenant
from tests.support.api.client import errors
from tests.support.brokers.reading import until, worker
from tests.support.credentials import deliver, get_cause, http_server, register, retry
from webhooks_app import emit, endpoints
from webhooks_app.actions.endpoints.secrets import reencrypt_secrets
from webhooks_app.agents import a2a
from webhooks_app.core.proofs.receipts import Receipt, sign_receipt
from webhooks_app.core.signing.keys import Secret
from webhooks_app.destinations import lookups, secret_resolver
from webhooks_app.destinations.encryption import encrypt_header
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, TopicSubscription
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(transaction=True)

SECRET = "whsec_" + b64encode(bytes(range(200, 232))).decode()
REFERENCE, PATH = "${vault://billing/key}", "tenants/a/live/billing/key"
store, calls = {}, []


def resolve(reference):
    calls.append(reference)
    value = store.get(reference.path)
    return value() if callable(value) else value


def fail():
    raise ConnectionError("confidential message")


@pytest.fixture(autouse=True)
def _resolver(settings):
    enabled = {
        "UNPROVEN_RATE_LIMIT": None,
        "SECRET_RESOLVER": f"{__name__}.resolve",
        "DESTINATIONS": ["redis"],
        "TOPIC_SOURCES": ["redis"],
    }
    settings.WEBHOOKS = {**settings.WEBHOOKS, **enabled}
    for each in (store, calls, secret_resolver.cache):
        each.clear()


@pytest.fixture
def receiver():
    with http_server(lambda request: (200, request.headers.get("x-team", "").encode())) as site:
        yield site


def put(value, path=PATH):
    store[path] = value
    secret_resolver.cache.clear()


def test_http_secrets_are_resolved_and_cached(mine, receiver):
    store.update({PATH: SECRET + "\n", "tenants/a/live/team": "hidden-team", "tenants/a/live/client": "pw"})
    with http_server(lambda _: (200, b'{"access_token": "token"}')) as issuer:
        oauth = {"token_url": issuer.url, "client_id": "shop", "client_secret": "${vault://client}"}
        headers = [{"name": "X-Team", "value": "Bearer ${vault://team}"}]
        created = register(
            mine, receiver.url, secret=REFERENCE, headers=headers, authentication={"oauth": oauth}
        )
        deliver()
        attempt = deliver()
    assert "secret" not in created
    request = receiver.requests[1]
    assert Webhook(SECRET).verify(request.body, request.headers)["data"] == {"total": 7}
    assert request.headers["x-team"] == "Bearer hidden-team"
    assert issuer.requests[0].headers["authorization"] == "Basic " + b64encode(b"shop:pw").decode()
    assert "hidden-team" not in mine.get(f"/attempts/{attempt.public_id}").content.decode()
    expected = [("client_secret", issuer.url), ("header", receiver.url), ("signing_secret", receiver.url)]
    assert sorted((each.purpose, each.url) for each in calls) == expected


@pytest.mark.parametrize(
    ("owner", "directory"),
    [
        ({"tenant": "b"}, "tenants/b/live"),
        ({"tenant": "b/../a"}, "tenants/b=2F=2E=2E=2Fa/live"),
        ({"tenant": "a", "environment": "test"}, "tenants/a/test"),
        ({"partner": "a"}, "partners/a/live"),
        ({"platform": True}, "platform/live"),
    ],
)
def test_other_owners_cannot_use_a_secret(receiver, owner, directory):
    put(SECRET)
    for scope, error in (({"tenant": "a"}, ""), (owner, "unauthorized")):
        endpoint, _ = endpoints.create(receiver.url, ["*"], secret=REFERENCE, **scope)
        assert endpoints.test(endpoint).error == error
    assert [each.path for each in calls] == [PATH, f"{directory}/billing/key"]


def test_malformed_references_are_rejected(mine, receiver):
    for name in (
        "../../b/live/key",
        "/key",
        "x/%2e%2e/key",
        "x\\key",
        "",
        "a//b",
        "x}${vault://y",
        "x" * 300,
    ):
        headers = [{"name": "Authorization", "value": f"${{vault://{name}}}"}]
        response = mine.post("/webhooks", {"url": receiver.url, "events": ["*"], "headers": headers})
        assert "secret reference such as" in str(errors(response))


def test_references_require_a_resolver(mine, receiver, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SECRET_RESOLVER": None}
    response = mine.post("/webhooks", {"url": receiver.url, "events": ["*"], "secret": REFERENCE})
    assert "SECRET_RESOLVER" in str(errors(response))


def test_outage_does_not_use_up_the_retry_schedule(mine, receiver, caplog):
    put(fail)
    register(mine, receiver.url, secret=REFERENCE)
    assert get_cause(deliver()) == ("resolver_unavailable", "sender")
    assert {(each.state, each.step) for each in (retry() for _ in range(15))} == {("pending", 0)}
    assert Attempt.objects.count() == 16
    assert EndpointState.objects.get().breaker == "closed"
    assert "confidential" not in caplog.text
    assert "master key" not in caplog.text
    put(SECRET)
    assert (retry().state, len(receiver.requests)) == ("delivered", 1)


def test_hanging_resolver_is_an_outage(mine, receiver, monkeypatch):
    monkeypatch.setattr(lookups, "TIMEOUT_SECONDS", 0.05)
    release = threading.Event()
    put(release.wait)
    register(mine, receiver.url, secret=REFERENCE)
    try:
        assert {get_cause(deliver()) for _ in range(3)} == {("resolver_unavailable", "sender")}
    finally:
        release.set()
    assert len(calls) == 1
    assert set(Delivery.objects.values_list("step", flat=True)) == {0}


@pytest.mark.parametrize(
    ("value", "code"), [(None, "secret_not_found"), ("", "secret_invalid"), ("a\r\nX: b", "secret_invalid")]
)
def test_unusable_secret_is_explained_and_recoverable(mine, receiver, value, code):
    put(value)
    register(mine, receiver.url, headers=[{"name": "Authorization", "value": REFERENCE}])
    assert get_cause(deliver()) == (code, "receiver")
    put("fixed")
    assert retry().state == "delivered"
    assert [each.headers["authorization"] for each in receiver.requests] == ["fixed"]


def test_rotation_and_reencryption(mine, receiver, settings):
    put(SECRET)
    created = register(mine, receiver.url, secret="${vault://missing}")
    assert mine.post(f"/webhooks/{created['id']}/rotate-secret", {"secret": REFERENCE}).status_code == 200
    keys = [b64encode(bytes(range(50, 82))).decode(), *settings.WEBHOOKS["MASTER_KEYS"]]
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": keys}
    assert reencrypt_secrets().done == 2
    deliver()
    assert Webhook(SECRET).verify(receiver.requests[0].body, receiver.requests[0].headers)


def test_secret_from_an_earlier_release_stays_literal(mine, receiver):
    sealed = encrypt_header(register(mine, receiver.url)["id"], "X-Key", REFERENCE)
    Endpoint.objects.update(headers=[{"name": "X-Key", "secret": True, "sealed": sealed}])
    deliver()
    assert (receiver.requests[0].headers["x-key"], calls) == (REFERENCE, [])


def test_agent_clients_cannot_use_references(receiver):
    params = {"taskId": "task", "url": receiver.url, "token": REFERENCE}
    request = {"id": 1, "method": "CreateTaskPushNotificationConfig", "params": params}
    assert "cannot be a secret reference" in str(a2a.answer(tenant(), request, lambda _: True)["error"])


@pytest.fixture
def broker(own_redis):
    """Return a Redis stream with a long username and password, the latter as a reference."""
    with closing(redis.Redis("127.0.0.1", own_redis.port)) as admin:
        admin.execute_command("ACL", "SETUSER", "u" * 5_000, "on", ">" + "p" * 5_000, "~*", "+@all")
        admin.xadd("orders", {"data": "{}"})
        login = {"username": "u" * 5_000, "password": REFERENCE}
        yield {"url": f"redis://localhost:{own_redis.port}/orders", "authentication": {"login": login}}


def test_broker_password_follows_the_store(mine, broker):
    created = register(mine, **broker)
    for value, error in (("p" * 5_000, ""), ("changed", "unauthorized"), (fail, "secret_unavailable")):
        put(value)
        assert deliver().error == error
    broker["authentication"]["login"]["password"] = "p" * 5_000
    mine.patch(f"/webhooks/{created['id']}", {"authentication": broker["authentication"]})
    assert deliver().error == ""


def retry_all():
    """Send the pending deliveries without waiting for their backoff or for a circuit breaker."""
    now = timezone.now()
    Delivery.objects.filter(state="pending", due_at__isnull=False).update(due_at=now)
    EndpointState.objects.update(due_at=now, next_at=now)
    inline.run()
    return list(Delivery.objects.order_by("pk").values_list("state", "step"))


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.parametrize("policy", ["standard", "quick", "strict", "exponential"])
def test_outage_uses_no_attempts_of_a_broker_batch(mine, broker, policy, ordering):
    put(fail)
    register(mine, **broker, policy=policy, ordering=ordering)
    with transaction.atomic():
        for number in range(3):
            emit("order.paid", {"number": number}, tenant="a")
    for _ in range(12):
        assert retry_all() == [("pending", 0)] * 3
    assert Attempt.objects.filter(detail="resolver_unavailable").count() >= 12
    assert EndpointState.objects.get().breaker == "closed"
    put("p" * 5_000)
    assert [state for state, _ in retry_all()] == ["delivered"] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("password", "stream", "code"),
    [("wrong", "orders", "unauthorized"), ("p" * 5_000, "typo", "target_missing")],
    ids=["password", "stream"],
)
def test_broker_misconfiguration_is_explained_and_recoverable(mine, broker, password, stream, code):
    put(password)
    created = register(mine, **{**broker, "url": broker["url"].replace("orders", stream)})
    assert get_cause(deliver()) == (code, "receiver")
    put("p" * 5_000)
    changes = {"url": broker["url"], "retarget_pending": True}
    assert mine.patch(f"/webhooks/{created['id']}", changes).status_code == 200
    assert retry().state == "delivered"


@pytest.mark.slow
@pytest.mark.pg
def test_subscription_uses_the_platforms_secret(api, broker):
    put(fail, "platform/live/billing/key")
    platform = api("platform")
    created = platform.post(
        "/subscriptions", {**broker, "from": "earliest", "event_type": "order.paid"}
    ).json()
    with worker():
        until(lambda: TopicSubscription.objects.get().error == "secret_unavailable resolver_unavailable")
        put("p" * 5_000, "platform/live/billing/key")
        platform.patch(f"/subscriptions/{created['id']}", {"enabled": True})
        until(lambda: TopicSubscription.objects.get().events == 1)


def test_plain_text_signing_secret(mine, receiver):
    put("a plain-text secret")
    register(mine, receiver.url, secret=REFERENCE, signing=["sha256"])
    deliver()
    (request,) = receiver.requests
    digest = hmac.digest(b"a plain-text secret", request.body, "sha256")
    assert request.headers["x-hub-signature-256"] == f"sha256={digest.hex()}"


def test_receipt_is_verified_with_the_referenced_secret(mine, receiver):
    put(SECRET)
    register(mine, receiver.url, secret=REFERENCE, receipts=True)
    deliver()
    (request,) = receiver.requests
    ids = (request.headers[f"webhook-{name}"] for name in ("id", "delivery-id", "endpoint-id"))
    receipt = Receipt(*ids, sha256(request.body).hexdigest(), int(request.headers["webhook-timestamp"]))
    body = {**asdict(receipt), "scheme": "whr.v1", "signature": sign_receipt(receipt, Secret.parse(SECRET))}
    for value, status in ((fail, 503), (SECRET, 200)):
        put(value)
        assert mine.post("/receipts", body).status_code == status
    assert Delivery.objects.get().state == "delivered"


def test_credentials_are_literal_without_a_resolver(mine, receiver, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SECRET_RESOLVER": None}
    with http_server(lambda _: (200, b'{"access_token": "token"}')) as issuer:
        oauth = {"token_url": issuer.url, "client_id": REFERENCE, "client_secret": "a${b://"}
        headers = [{"name": "X-Key", "value": REFERENCE}]
        register(mine, receiver.url, headers=headers, authentication={"oauth": oauth})
        assert deliver().error == ""
    assert receiver.requests[0].headers["x-key"] == REFERENCE
    params = {"taskId": "task", "url": receiver.url, "token": REFERENCE}
    request = {"id": 1, "method": "CreateTaskPushNotificationConfig", "params": params}
    assert "result" in a2a.answer(tenant(), request, lambda _: True)
