"""The Pub/Sub destination, tested against a mock that enforces the rules that Google's emulator ignores."""

import json
import time
from base64 import b64decode
from dataclasses import replace
from types import SimpleNamespace

import pytest
from django.db import transaction
from google.auth import jwt
from standardwebhooks import Webhook

from tests.destinations.service_errors.support import check, parse_cases, send_one
from tests.support.brokers.conformance import Conformance, bare_event, check_tls, errors, event, send
from tests.support.brokers.pubsub import (
    MockPubSub,
    make_key,
    make_key_file,
    reject,
    to_pem,
    verify_token,
)
from tests.support.net.receiver import Receiver, Reply
from webhooks_app import emit, endpoints
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.destinations.config import Login
from webhooks_app.models import Attempt
from webhooks_app.runtime.cache import ExpiringCache
from webhooks_app.worker import inline

pytestmark = pytest.mark.usefixtures("ignore_interruptions")
PUBLISH = "v1/projects/shop-123/topics/orders:publish"


@pytest.fixture(autouse=True)
def _enable(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "DESTINATIONS": ["pubsub"]}


@pytest.fixture
def server():
    with MockPubSub() as mock:
        yield mock


def login(**changes):
    return Login(password=make_key_file(**changes))


def config(server, topic="orders"):
    return Conformance().config(server.topic_url(topic), login=login())


@pytest.mark.slow
class TestMock(Conformance):
    kind = "pubsub"
    too_large = 8_000_000
    # The transport is the same as for SQS, whose tests stop and freeze the server.
    test_frozen_server_times_out = None
    test_after_a_crash_the_next_batch_works = None
    test_threads_and_forks_do_not_share_connections = None

    @pytest.fixture
    def server(self, server):
        return server

    def login(self):
        return login()

    def make(self, server, name):
        return server.topic_url(name)

    def read(self, server, name):
        return server.topics[name]

    def get_misconfigurations(self, server):
        return {"nothing listens": ("pubsub+http://localhost:1/projects/p/topics/orders", login(), "connect")}

    def test_tls(self, server):
        check_tls(
            self, server, lambda url, port: url.replace("+http:", ":").replace(f":{server.port}", f":{port}")
        )


def test_token_equals_google_auths(server):
    assert errors(send(config(server), [event(1)])) == [""]
    token = server.posts[0].headers["authorization"].removeprefix("Bearer ")
    credentials = jwt.Credentials.from_service_account_info(
        json.loads(make_key_file()), audience="https://pubsub.googleapis.com/"
    )
    credentials.refresh(None)
    assert jwt.decode_header(token) == jwt.decode_header(credentials.token)
    ours, googles = verify_token(token), verify_token(credentials.token)
    assert ours.pop("exp") - ours.pop("iat") == googles.pop("exp") - googles.pop("iat")
    assert ours == googles


def test_token_is_reused_and_then_replaced_before_it_expires(server, monkeypatch):
    now = time.time() - 3_000
    # Other caches share this clock. It stays in the past, so that their entries do not outlive the test.
    offset = time.monotonic() - time.time()
    clock = SimpleNamespace(time=lambda: now, monotonic=lambda: now + offset)
    monkeypatch.setattr("webhooks_app.destinations.pubsub.time", clock)
    monkeypatch.setattr("webhooks_app.destinations.pubsub._tokens", ExpiringCache(max_entries=1))
    monkeypatch.setattr("webhooks_app.runtime.cache.time", clock)
    for _ in range(3):
        assert not send_one(server.topic_url("orders"), login=login()).error
        now += 1_200
    first, second, third = (post.headers["authorization"] for post in server.posts)
    assert first == second != third


def test_wrong_clock_is_named_and_its_token_is_not_reused(server, monkeypatch):
    url = server.topic_url("orders")
    monkeypatch.setattr("webhooks_app.destinations.pubsub._tokens", ExpiringCache(max_entries=1))
    with monkeypatch.context() as patch:
        patch.setattr("webhooks_app.destinations.pubsub.time", SimpleNamespace(time=lambda: 0))
        result = send_one(url, login=login())
    assert not send_one(url, login=login()).error
    assert "our clock" in explain_failure(result, url=url).message


def test_urls_and_the_operators_identity_are_not_used(server, monkeypatch, tmp_path):
    (tmp_path / "key.json").write_text(make_key_file())
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / "key.json"))
    assert send_one(server.topic_url("orders"), login=Login()).error == "unauthorized"
    assert not server.posts
    with Receiver() as other:
        urls = dict.fromkeys(("token_uri", "auth_uri", "client_x509_cert_url"), other.origin)
        assert not send_one(server.topic_url("orders"), login=login(**urls)).error
    assert not other.connections


@pytest.mark.parametrize(
    ("topic", "changes", "error", "text"),
    [
        ("missing", {}, "target_missing", "no such queue, topic"),
        ("forbidden", {}, "unauthorized", "Pub/Sub Publisher role"),
        ("orders", {"private_key_id": "deleted"}, "unauthorized", "rejected the service account's key"),
        ("orders", {"type": "authorized_user"}, "unauthorized", "not the key file of a service account"),
    ],
)
def test_misconfiguration_is_explained(server, topic, changes, error, text):
    result = send_one(server.topic_url(topic), login=login(**changes))
    cause = explain_failure(result, url=server.topic_url(topic))
    assert result.error == error
    assert text in f"{cause.message} {cause.fix}"


def test_schema_mismatch_is_explained(server):
    reply = reject(400, "INVALID_ARGUMENT", "Invalid data in message: Message failed schema validation.")
    server.on(PUBLISH, reply)
    result = send_one(server.topic_url("orders"), login=login())
    assert result.error == "refused"
    assert "topic's schema" in explain_failure(result, url=server.topic_url("orders")).message


def test_cached_token_is_not_given_to_another_key_with_the_same_name(server):
    url = server.topic_url("orders")
    assert not send_one(url, login=login()).error
    assert send_one(url, login=login(private_key=to_pem(make_key("other")))).detail == "key_rejected"


CASES = """
owner unauthorized key_rejected | UNAUTHENTICATED
owner unauthorized publish_denied | PERMISSION_DENIED | User not authorized to perform this action.
owner unauthorized api_disabled | PERMISSION_DENIED | Cloud Pub/Sub API has not been used in project 1 before
owner target_missing | NOT_FOUND
owner target_missing | INVALID_ARGUMENT | Invalid resource name given (name=projects/shop/topics/schema).
owner throttled | RESOURCE_EXHAUSTED
owner unavailable | FAILED_PRECONDITION A_NEW_STATUS
nobody unavailable | UNAVAILABLE INTERNAL DEADLINE_EXCEEDED CANCELLED
producer refused | INVALID_ARGUMENT
producer payload_too_large | INVALID_ARGUMENT | Request payload size exceeds the limit: 10485760 bytes.
"""


def test_failed_precondition_is_explained_with_its_three_causes(server):
    url = server.topic_url("orders")
    server.on(PUBLISH, reject(400, "FAILED_PRECONDITION"))
    fix = explain_failure(send_one(url, login=login()), url=url).fix
    for phrase in ("billing", "encryption key", "host of an allowed region"):
        assert phrase in fix


def test_errors_are_classified(server):
    url = server.topic_url("orders")
    for case in parse_cases(CASES):
        server.on(PUBLISH, reject(400, case.code, case.message))
        check(case, send_one(url, login=login()), url)


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        (Reply(502, body=b"<html>Bad Gateway</html>"), "unavailable"),
        (Reply(400, body=b'{"error": "invalid"}'), "unavailable"),
        (Reply(400, body=b'{"error": {"status": "INTERNAL", "message": 1}}'), "unavailable"),
        (Reply(404, body=b"Not Found"), "target_missing"),
        (Reply(307, headers={"Location": "/elsewhere"}), "unavailable"),
        (Reply(200, body=b"{}"), "invalid_response"),
        (Reply(200, body=b'{"messageIds": ["1"]}'), "invalid_response"),
    ],
)
def test_unexpected_response_is_retried_as_a_whole(server, reply, error):
    server.on(PUBLISH, reply)
    assert errors(send(config(server), [event(1), event(2)])) == [error] * 2
    assert len(server.posts) == 1


def test_rejected_event_does_not_fail_the_others(server):
    def publish(post):
        bodies = [b64decode(message["data"]) for message in json.loads(post.body)["messages"]]
        return reject(400, "INVALID_ARGUMENT") if event(5).content.body in bodies else server.publish(post)

    server.on(PUBLISH, publish)
    assert errors(send(config(server), list(map(event, range(8))))) == [""] * 5 + ["refused", "", ""]
    assert len(server.topics["orders"]) == 7


def test_attributes_that_pubsub_rejects_are_left_out(server):
    headers = (("X-Fits", "a" * 1_024), ("X-Long", "a" * 1_025), ("Google-Team", "a"))
    message = bare_event(1)
    extensions = [("ce-wide", "%C3%BC" * 513), *((f"ce-x{number}", "1") for number in range(100))]
    message.content = replace(message.content, headers=(*message.content.headers, *extensions))
    assert errors(send(replace(config(server), headers=headers), [message])) == [""]
    (found,) = server.topics["orders"]
    assert len(found.headers) == 100
    assert {"X-Fits", "webhook-signature", "ce-id"} <= found.headers.keys()
    assert not {"X-Long", "Google-Team", "ce-wide"} & found.headers.keys()


def create(url, password=None, **options):
    authentication = {"login": {"password": password or make_key_file()}}
    return endpoints.create(url, ["order.*"], tenant="acme", authentication=authentication, **options)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("ordering", "key_count"), [("none", 0), ("fifo", 1), ("subject", 3)])
def test_only_ordered_endpoints_set_keys(server, ordering, key_count):
    secret = create(server.topic_url("orders"), ordering=ordering).secret
    with transaction.atomic():
        for number in range(12):
            emit("order.paid", {"n": number}, tenant="acme", owner=("order", "ü" * 60 + str(number % 3)))
    inline.run()
    assert list(Attempt.objects.values_list("error", flat=True)) == [""] * 12
    numbers_by_key = {}
    for found in server.topics["orders"]:
        number = Webhook(secret).verify(found.body, found.headers)["data"]["n"]
        numbers_by_key.setdefault(found.key, []).append(number)
    assert len(numbers_by_key.keys() - {""}) == key_count
    if key_count:
        assert sorted(numbers_by_key.values()) == [list(range(n, 12, key_count)) for n in range(key_count)]
    else:
        assert len(server.posts) <= 2, "the first event can be sent alone, and the others share a request"


@pytest.mark.long
def test_many_keys_at_a_slow_server_use_no_attempt_for_lack_of_time(server):
    server.on(PUBLISH, lambda post: replace(server.publish(post), delay=0.5))
    slow = config(server)
    slow = replace(slow, policy=replace(slow.policy, total_timeout=4.0))
    messages = [replace(event(number, key=str(number)), is_ordered=True) for number in range(20)]
    assert set(errors(send(slow, messages))) == {"", "not sent"}


def resolve_secret(reference):
    return "\ufeff" + make_key_file().replace("\n", "\r\n") if reference.name == "key" else "hunter2"


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("name", "detail"), [("key", ""), ("other", "key_file_invalid")])
def test_key_file_can_be_in_a_secret_store(server, settings, name, detail):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SECRET_RESOLVER": f"{__name__}.resolve_secret"}
    create(server.topic_url("orders"), f"${{vault://{name}}}")
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme")
    inline.run()
    assert (Attempt.objects.get().detail, len(server.posts)) == (detail, 0 if detail else 1)
