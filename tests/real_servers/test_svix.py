"""Follow docs/howto/switch.md with Svix's open-source server, and compare what both systems send.

These tests are optional. They run if TEST_SVIX_SERVER is the path of `svix-server`.
"""

import base64
import json
import os
import shlex
from dataclasses import replace
from itertools import product

import httpx
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from django.contrib.auth.models import Group
from svix import api
from svix.webhooks import Webhook, WebhookVerificationError

from scripts.servers.svix import Svix
from scripts.services import Postgres, Redis
from tests.support.commands import run
from tests.support.manual import find_example
from tests.support.net.receiver import Receiver
from tests.support.pipeline.driving import tick
from tests.support.waiting import wait_for
from webhooks_app import emit, endpoints
from webhooks_app.importing import svix_client
from webhooks_app.net.plain import fetch

PROGRAM = os.environ.get("TEST_SVIX_SERVER")
PAGE = "howto/switch.md"
EVENT_TYPES = ["order.paid", "order.paid.late", "Order.Paid", "user.signed-up"]
PAYLOAD = {"z": 'Jürgen 😊 </a> "\\\n\u2028', "a": [1.5, 2**60, None, True, {}], "password": "visible"}
VARYING_HEADERS = {"host", "user-agent", "svix-id", "svix-timestamp", "svix-signature"}

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.skipif(
        not PROGRAM, reason="not run, optional: Svix (set TEST_SVIX_SERVER to the path of svix-server)"
    ),
]


class Account:
    """The applications in Svix, and a receiver that knows the secret of each endpoint's path."""

    def __init__(self, client, receiver):
        self.client = client
        self.receiver = receiver
        self.secrets = {}

    def call(self, method, path, **body):
        response = self.client.request(method, path, json=body or None)
        assert response.is_success, response.text
        return response.json() if response.content else None

    def add_application(self, **fields):
        """Return the new application's uid, or its ID if it has none."""
        application = self.call("POST", "/app", name="A customer", **fields)
        return application.get("uid") or application["id"]

    def add_endpoint(self, application, name, *, login="", headers=None, **fields):
        """Return the new endpoint's path in Svix's API."""
        url = f"http://{login}127.0.0.1:{self.receiver.port}/{name}"
        endpoint = self.call("POST", f"/app/{application}/endpoint", url=url, **fields)
        path = f"/app/{application}/endpoint/{endpoint['id']}"
        if headers:
            self.call("PUT", f"{path}/headers", headers=headers)
        self.secrets[f"/{name}"] = self.call("GET", f"{path}/secret")["key"]
        return path

    def send(self, application, event_type="order.paid", payload=PAYLOAD, channels=None):
        """Send an event, which is serialized as in the official library's `message.create()`."""
        message = api.MessageIn(event_type=event_type, payload=payload, channels=channels)
        body = message.model_dump_json(exclude_unset=True, by_alias=True)
        self.client.post(f"/app/{application}/msg", content=body).raise_for_status()

    def receive(self, count):
        """Wait for requests and verify them. Return their paths, bodies and headers, and forget them."""
        wait_for(lambda: len(self.receiver.posts) >= count)
        received = []
        while self.receiver.posts:
            post = self.receiver.posts.pop()
            headers = {name: value for name, value in post.headers.items() if not name.startswith("webhook-")}
            Webhook(self.secrets[post.path]).verify(post.body, headers)
            # Each system sends one of these defaults. HTTP ignores the whitespace around a value.
            pairs = {(name, value.strip()) for name, value in headers.items() if name not in VARYING_HEADERS}
            pairs -= {("accept", "*/*"), ("accept-encoding", "identity")}
            received.append((post.path, post.body, sorted(pairs)))
        return sorted(received)


@pytest.fixture(scope="module")
def server():
    with (
        Postgres(durable=False) as postgres,
        Redis() as redis,
        Svix(PROGRAM, postgres.url, redis.url) as svix,
    ):
        yield svix


def fetch_with_host_names(*arguments, **options):
    """Replace the receiver's address. Svix must not look up names, but the app accepts only names."""
    response = fetch(*arguments, **options)
    response._content = response.content.replace(b"127.0.0.1", b"localhost")
    return response


@pytest.fixture
def account(server, settings, monkeypatch):
    token = server.create_token(organization=f"org_0{os.urandom(13).hex()}")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "QUEUE": "inline"}
    monkeypatch.setenv("SVIX_AUTH_TOKEN", token)
    monkeypatch.setenv("SVIX_SERVER_URL", server.url)
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(svix_client, "fetch", fetch_with_host_names)
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with (
        httpx.Client(base_url=f"{server.url}/api/v1", headers=headers, timeout=60) as client,
        Receiver() as receiver,
    ):
        account = Account(client, receiver)
        for name in EVENT_TYPES:
            account.call("POST", "/event-type", name=name, description="")
        yield account


def run_import(*options):
    _python, _script, *arguments = shlex.split(find_example(PAGE, "webhooks_import svix").source)
    return run(*arguments, *options)


def emit_as_documented(application):
    order, _ = Group.objects.get_or_create(name="order")
    find_example(PAGE, "tenant=app_uid").run({"order": order, "payload": PAYLOAD, "app_uid": application})
    tick()


def find_imported(path):
    return endpoints.list().get(external_id=path.rpartition("/")[2])


def test_endpoints_receive_the_same_events(account):
    applications = [account.add_application(uid="acme"), account.add_application()]
    type_lists = [None, ["order.paid"], ["order.paid.late", "user.signed-up"]]
    channel_lists = [None, ["eu"], ["EU", "us"]]
    subscriptions = product(applications, type_lists, channel_lists, [False, True])
    for number, (application, types, channels, disabled) in enumerate(subscriptions):
        account.add_endpoint(application, number, eventTypes=types, channels=channels, disabled=disabled)
    account.call("DELETE", account.add_endpoint("acme", "deleted"))
    account.add_endpoint(account.add_application(uid="former"), "former")
    account.call("DELETE", "/app/former")
    events = list(product(applications, EVENT_TYPES, [None, ["eu"], ["eu", "us"], ["other"]]))
    for number, (application, event_type, channels) in enumerate(events):
        account.send(application, event_type, {"number": number}, channels)
    count = 2 * (4 + 1 + 2) * (4 + 2 + 1)  # Applications, matching types and matching channels.
    expected = account.receive(count)

    assert run_import("--dry-run").code == 0
    assert not endpoints.list().exists()
    assert "Imported: 36." in run_import().out
    assert run_import().out.startswith("Imported: 0. Already imported: 36.")
    for number, (application, event_type, channels) in enumerate(events):
        emit(event_type, {"number": number}, tenant=application, channels=channels)
    tick()
    assert account.receive(count) == expected


def test_requests_are_the_same(account, settings, transport):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TRANSPORT": transport}
    application = account.add_application(uid="acme")
    many_types = [f"order.type_{number}" for number in range(101)]
    for name in many_types:
        account.call("POST", "/event-type", name=name, description="")
    cases = {
        "a%2Fb/;c?d[]=%20&e=+": {},
        "channel": {"channels": ["project_1"]},
        "many-types": {"eventTypes": ["order.paid", *many_types]},
        "login": {"login": "us%C3%A9r:p%40ss@"},
        "username": {"login": "user@"},
        "long-secret": {"secret": "whsec_" + base64.b64encode(bytes(range(75))).decode()},
        "headers": {"headers": {"X-Team": "blue team", "x_token": "hidden", "Accept": "text/plain"}},
        "padded-header": {"headers": {"X-Team": " blue\t"}},
    }
    for name, fields in cases.items():
        account.add_endpoint(application, name, **fields)
    account.send(application, channels=["project_1"])
    expected = account.receive(len(cases))
    result = run_import()
    assert result.code == 0, result.out
    emit_as_documented(application)
    assert account.receive(len(cases)) == expected

    account.send(application, channels=["project_1"])  # Roll back.
    assert account.receive(len(cases)) == expected


def test_only_the_current_secret_is_copied(account):
    path = account.add_endpoint(account.add_application(uid="acme"), "rotated")
    account.call("POST", f"{path}/secret/rotate", key=None)
    account.send("acme")
    expected = account.receive(1)
    assert run_import().code == 0
    emit_as_documented("acme")
    with pytest.raises(WebhookVerificationError):
        account.receive(1)

    account.secrets["/rotated"] = account.call("GET", f"{path}/secret")["key"]
    account.send("acme")
    emit_as_documented("acme")
    assert account.receive(2) == expected * 2


def test_sensitive_headers_are_added_after_the_import(account):
    headers = {"Authorization": "Bearer hidden", "X-API-Key": "hidden", "X-Team": "blue"}
    path = account.add_endpoint(account.add_application(uid="acme"), "enabled", headers=headers)
    disabled = account.add_endpoint("acme", "disabled", headers=headers, disabled=True)
    account.send("acme")
    expected = account.receive(1)
    report = run_import().out
    assert "Disabled until fixed: 2." in report
    assert report.count("header Authorization") == report.count("header X-API-Key") == 2
    (line,) = (line for line in report.splitlines() if "also disabled in Svix" in line)
    assert find_imported(disabled).public_id in line

    endpoints.update(find_imported(path), headers=headers, enabled=True)
    assert run_import().code == 0
    emit_as_documented("acme")
    assert account.receive(1) == expected


def test_several_pages(account, settings):
    count = 2 * svix_client.PAGE_SIZE + 1
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MAX_ENDPOINTS": count}
    applications = [account.add_application() for _ in range(count)]
    owners = applications + applications[:1] * (count - 1)
    paths = [account.add_endpoint(owner, number) for number, owner in enumerate(owners)]
    assert run_import().code == 0
    imported = [f"/app/{row.tenant_id}/endpoint/{row.external_id}" for row in endpoints.list()]
    assert sorted(imported) == sorted(paths)


@pytest.mark.parametrize("field", ["throttleRate", "rateLimit"])
def test_rate_limits_and_metadata(account, field):
    application = account.add_application(metadata={"org": "7"}, **{field: 9})
    paths = [account.add_endpoint(application, rate, **{field: rate}) for rate in (None, 5, 65_535)]
    account.call("PATCH", paths[0], uid="main", description="Büro", metadata={"a": "b"})
    assert run_import("--tenant-from", "metadata.org").code == 0
    assert [find_imported(path).rate_limit["per_second"] for path in paths] == [9, 5, 9]
    row = find_imported(paths[0])
    assert (row.tenant_id, row.description, row.metadata) == ("7", "Büro", {"a": "b", "svix_uid": "main"})


def test_report_explains_what_is_not_imported(account):
    application = account.add_application()
    key = Ed25519PrivateKey.generate()
    key_pair = key.private_bytes_raw() + key.public_key().public_bytes_raw()
    account.call("POST", "/event-type", name="order..paid", description="")
    cases = {
        "Ed25519": {"secret": "whsk_" + base64.b64encode(key_pair).decode()},
        "order..paid": {"eventTypes": ["order..paid", *EVENT_TYPES]},
        "c" * 256: {"channels": ["c" * 256]},
        "X-Empty": {"headers": {"X-Empty": ""}},
        "X-City": {"headers": {"X-City": "Zürich"}},
        "Cookie": {"headers": {"Cookie": "a=b"}},
    }
    for fields in cases.values():
        account.add_endpoint(application, "rejected", **fields)
    report = run_import().out
    assert [cause for cause in cases if cause not in report] == []
    assert not endpoints.list().exists()


def test_long_application_uid(account):
    account.add_endpoint(account.add_application(uid="a" * 256), "long")
    assert "128 characters" in run_import().out
    assert run_import("--tenant-from", "id").code == 0
    assert endpoints.list().get().tenant_id.startswith("app_")


def test_documented_payload_limits_of_svix(account):
    application = account.add_application()
    account.add_endpoint(application, "large")
    payload = {"text": "\0" + "a" * (2**21 - 200)}
    account.send(application, payload=payload)
    [(_, body, _)] = account.receive(1)
    assert json.loads(body) == payload
    with pytest.raises(httpx.HTTPStatusError, match="413"):
        account.send(application, payload={"text": "a" * 2**21})


def test_new_endpoints_get_the_same_requests(account, settings):
    example = find_example("howto/extensions.md", '"default_signing"')
    source = example.source.replace('format": "shop"', 'format": "raw"').replace(
        'FORMATS"] = ["shop"', 'FORMATS"] = ["raw"'
    )
    source = source.replace('signing": ["shop"', 'signing": ["svix"').replace(
        'SCHEMES"] = ["shop"', 'SCHEMES"] = ["svix"'
    )
    configuration = dict(settings.WEBHOOKS)
    replace(example, source=source).run({"WEBHOOKS": configuration})
    settings.WEBHOOKS = configuration
    _, secret = endpoints.create(f"{account.receiver.origin}/new", ["*"], tenant="acme")
    account.add_endpoint(account.add_application(uid="acme"), "new", secret=secret)
    account.send("acme")
    expected = account.receive(1)
    emit_as_documented("acme")
    assert account.receive(1) == expected


def test_wrong_token(account, monkeypatch):
    monkeypatch.setenv("SVIX_AUTH_TOKEN", "wrong")
    assert "rejected the API key" in run_import().fault
