"""A project's provider class fails closed, loses no authentic request, and is never chosen by a sender."""

import base64
import sys
from datetime import timedelta

import pytest
from django.core import checks
from django.test import Client, RequestFactory
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.providers.signing import handled
from webhooks_app.actions.endpoints.secrets import reencrypt_secrets
from webhooks_app.extensions import InboundProvider, ParsedEvent
from webhooks_app.inbound import Proof, views
from webhooks_app.inbound.actions import erase_body, process_again
from webhooks_app.inbound.processing import process_due
from webhooks_app.models import InboundEvent

pytestmark = pytest.mark.django_db

SECRET = "the-signing-secret"
BODY = '{"id": 7, "card": "private"}'
URL = "/webhooks/in/shop/"
OLD_KEY = base64.b64encode(b"o" * 32).decode()
NEW_KEY = base64.b64encode(b"n" * 32).decode()


class Shop(InboundProvider):
    stored_headers = ("X-Region",)

    def verify(self, request, secret):
        return request.headers["X-Token"] == secret

    def events(self, request):
        return [ParsedEvent(request.json().get("id"), request.headers.get("x-type", "paid"))]


class Greeting(Shop):
    def handshake(self, request, secret):
        return request.query.get("challenge")


class Incomplete(InboundProvider):
    def verify(self, request, secret):
        return True


class Asynchronous(Shop):
    async def verify(self, request, secret):
        return False


class WithArguments(Shop):
    def __init__(self, region):
        pass


class WithOneHeader(Shop):
    stored_headers = "x-region"


class Unrelated:
    def __init__(self):
        pytest.fail("A class that is not a provider was instantiated.")


@pytest.fixture
def use(settings, monkeypatch):
    """Return a function that configures a class of this module, with some methods replaced."""

    def configure(name="Shop", **methods):
        if methods:
            changed = type("Changed", (globals()[name],), methods)
            name = "Changed"
            monkeypatch.setitem(globals(), name, changed)
        account = {"scheme": f"{__name__}.{name}", "secrets": ["previous", SECRET]}
        accounts = {"shop": account, "shop/acme": account}
        settings.WEBHOOKS = {"TESTING": True, "MASTER_KEYS": [OLD_KEY], "INBOUND_SECRETS": accounts}

    return configure


@pytest.fixture
def look_up(settings, monkeypatch):
    """Return a function that installs an INBOUND_SECRETS function."""

    def configure(function):
        monkeypatch.setitem(globals(), "get_secret", function)
        settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": f"{__name__}.get_secret"}

    return configure


def post(url=URL, body=BODY, **headers):
    return Client().post(url, body, "application/json", headers={"x-token": SECRET, **headers})


def fail(self, request, secret=SECRET):
    raise ValueError(secret, request.body)


def test_handler_gets_the_event_with_only_the_listed_headers(use):
    use()
    assert post(f"{URL}acme/?token=1", **{"x-region": "eu"}).status_code == 200
    (event,) = handled("shop", "paid")
    assert (event.id, event.tenant, event.body, event.proves) == ("7", "acme", BODY.encode(), Proof.UNKNOWN)
    assert (event.headers, event.query) == ({"content-type": "application/json", "x-region": "eu"}, {})


def test_request_describes_the_call_and_hides_it_from_error_reports(use, settings):
    seen = []
    use(verify=lambda self, request, secret: seen.append(request))
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": "https://www.shop.test"}
    post(f"{URL}acme/?token=private")
    request = seen[0]
    assert (request.method, request.tenant, request.query) == ("POST", "acme", {"token": "private"})
    assert request.urls[0] == f"https://www.shop.test{URL}acme/?token=private"
    assert f"http://testserver{URL}acme/?token=private" in request.urls
    assert "private" not in repr(request)
    assert SECRET not in repr(request)


def test_events_without_ids_differ_by_type_and_body(use):
    use()
    for body, event_type in (("{}", "a"), ("{}", "b"), ("{ }", "a"), ("{}", "a"), ('{"id": 0}', "a")):
        post(body=body, **{"x-type": event_type})
    assert sorted(InboundEvent.objects.values_list("repeats", flat=True)) == [0, 0, 0, 1]
    assert InboundEvent.objects.filter(event_id="0").exists()


@pytest.mark.parametrize(
    ("verify", "reason"),
    [
        (fail, "Changed.verify() raised ValueError at test_custom_providers.py:"),
        (lambda self, request, secret: request.headers["x-other"], "the header x-other is missing"),
        (lambda self, request, secret: request.check_timestamp(1), "more than 300 seconds old"),
        (lambda self, request, secret: None, "the signature does not match"),
        (lambda self, request, secret: secret, "returned a str instead of True"),
        (lambda self, request: True, "has the wrong parameters"),
    ],
)
def test_anything_but_true_is_a_rejection(use, caplog, verify, reason):
    use(verify=verify)
    response = post()
    assert (response.status_code, response.json()["code"]) == (401, "no_match")
    assert not InboundEvent.objects.exists()
    assert reason in caplog.text
    assert SECRET not in caplog.text
    assert "private" not in caplog.text
    assert {record.levelname for record in caplog.records} == {"WARNING"}


@pytest.mark.parametrize(
    "events",
    [
        fail,
        lambda self, request: None,
        lambda self, request: [("1", "paid")],
        lambda self, request: [ParsedEvent("1", "paid"), ParsedEvent("2", "paid", "text")],
        lambda self, request: [ParsedEvent({}, "paid")],
        lambda self, request: [ParsedEvent("1", None)],
    ],
)
def test_request_is_kept_and_an_error_is_logged_if_its_events_cannot_be_listed(use, caplog, events):
    use(events=events)
    assert [post().status_code for _ in range(2)] == [200, 200]
    event = InboundEvent.objects.get()
    assert (event.type, bytes(event.body)) == ("", BODY.encode())
    (error,) = (record for record in caplog.records if record.levelname == "ERROR")
    assert "Changed.events()" in error.message
    assert SECRET not in caplog.text
    assert "private" not in caplog.text

    use()
    post()
    assert [event.id for event in handled("shop", "paid")] == ["7"]
    assert list(InboundEvent.objects.values_list("event_id", "state")) == [("7", "processed")]


def read_batch(self, request):
    prefix = f"{request.tenant}/{request.query['page']}/{request.headers['X-Batch']}"
    return [ParsedEvent(f"{prefix}/{number}", "paid", b"%d" % number) for number in request.json()]


def retry_all():
    for event in InboundEvent.objects.order_by("pk"):
        process_again(OPERATOR, event)
    process_due()


@pytest.mark.parametrize("state", ["pending", "failed"])
def test_stored_requests_are_handled_after_the_class_is_fixed(use, state):
    use(events=fail)
    for batch in ("a", "b", "a"):
        post(f"{URL}acme/?page=1", "[1, 2]", **{"x-batch": batch, "x-region": "eu"})
    seen = handled("shop")
    assert seen == []
    assert set(InboundEvent.objects.values_list("state", "error")) == {("pending", "provider_class_error")}
    assert SECRET not in str(list(InboundEvent.objects.values()))
    received_at = InboundEvent.objects.earliest("pk").received_at
    InboundEvent.objects.update(state=state)

    use(events=read_batch)
    retry_all()
    assert sorted(event.id for event in seen) == ["acme/1/a/1", "acme/1/a/2", "acme/1/b/1", "acme/1/b/2"]
    assert (seen[0].data, seen[0].tenant, seen[0].received_at) == (1, "acme", received_at)
    assert seen[0].headers == {"content-type": "application/json", "x-region": "eu"}
    assert list(InboundEvent.objects.values_list("state", "unparsed_request")) == [("processed", None)] * 4


@pytest.mark.parametrize("state", ["pending", "failed"])
def test_request_that_was_stored_without_its_other_headers_is_parsed_again(use, state):
    use()
    InboundEvent.objects.create(
        provider="shop",
        event_id="sha256:1",
        body=BODY.encode(),
        headers={":query": "&&"},
        error="provider_class_error",
        state=state,
        next_at=timezone.now() + timedelta(hours=1),
    )
    seen = handled("shop")
    retry_all()
    assert [(event.id, event.type, event.query) for event in seen] == [("7", "paid", {})]


def test_stored_request_survives_a_key_rotation_but_not_an_erasure(use, settings):
    use(events=fail)
    post(body='{"id": 1}', **{"x-type": "sent"})
    post(body='{"id": 2}')
    erase_body(OPERATOR, InboundEvent.objects.latest("pk"))
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [NEW_KEY, OLD_KEY]}
    assert reencrypt_secrets().done == 1
    use()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [NEW_KEY]}
    assert [(event.id, event.type) for event in handled("shop")] == [("1", "sent")]
    assert not InboundEvent.objects.filter(unparsed_request__isnull=False).exists()


def test_get_request_is_only_ever_a_verified_handshake(use):
    client = Client(headers={"x-token": SECRET})
    use()
    assert client.get(URL, {"challenge": "1"}).status_code == 405
    use("Greeting")
    response = client.get(URL, {"challenge": "<b>é"})
    assert (response.text, response["Content-Type"]) == ("<b>é", "text/plain; charset=utf-8")
    assert Client().get(URL, {"challenge": "1"}).status_code == 401
    assert client.generic("GET", URL, BODY).status_code == 405
    assert client.put(f"{URL}?challenge=1", BODY).status_code == 405
    assert post(f"{URL}?challenge=").status_code == 200
    assert not InboundEvent.objects.exists()


@pytest.mark.parametrize("mapping", [dict, frozendict])
def test_handshake_can_respond_with_json(use, mapping):
    use(handshake=lambda self, request, secret: mapping(challenge="1"))
    assert post().json() == {"challenge": "1"}


@pytest.mark.parametrize("handshake", [fail, lambda self, request, secret: 1])
def test_failing_handshake_loses_no_event(use, caplog, handshake):
    use(handshake=handshake)
    assert Client().get(URL, headers={"x-token": SECRET}).status_code == 401
    assert "ERROR" not in caplog.text
    assert post().status_code == 200
    assert InboundEvent.objects.get().type == "paid"
    assert "ERROR" in caplog.text
    assert SECRET not in caplog.text


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("Missing", "cannot be imported"),
        ("Unrelated", "is not a subclass"),
        ("fail", "is not a subclass"),
        ("Incomplete", "does not implement events()"),
        ("Asynchronous", "has an asynchronous verify()"),
        ("WithArguments", "cannot be instantiated"),
        ("WithOneHeader", "needs a list of names"),
    ],
)
def test_unusable_class_is_reported(use, caplog, name, problem):
    use(name)
    messages = [message.msg for message in checks.run_checks() if message.id == "webhooks_app.W008"]
    assert [f"{name} {problem}" in message for message in messages] == [True, True]
    assert post().status_code == 404
    assert problem in caplog.text


def test_function_can_name_a_class_that_is_imported(look_up):
    look_up(lambda provider, tenant: {"scheme": f"{__name__}.Shop", "secrets": [SECRET]})
    assert post(f"{URL}acme/").status_code == 200


def test_only_the_settings_can_cause_an_import(look_up, settings, tmp_path, monkeypatch, caplog, request):
    (tmp_path / "unimported.py").write_text(f"from {__name__} import Shop\n")
    monkeypatch.syspath_prepend(tmp_path)
    request.addfinalizer(lambda: sys.modules.pop("unimported", None))
    for scheme in ("unimported.Shop", f"{__name__}.Unrelated", "os.system", ".", "..a", "a.\n\x00"):
        look_up(lambda provider, tenant, scheme=scheme: {"scheme": scheme, "secrets": [SECRET]})
        assert post().status_code == 404
    assert "unimported" not in sys.modules
    assert "not defined in a module that the project has imported" in caplog.text

    account = {"scheme": "unimported.Shop", "secrets": [SECRET]}
    settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": {"shop": account}}
    assert post().status_code == 200


def test_url_cannot_name_a_class(look_up):
    path = f"{__name__}.Shop"
    look_up(lambda provider, tenant: {"scheme": tenant, "secrets": [SECRET]} if tenant else SECRET)
    assert post(f"/webhooks/in/{path}/").status_code == 404
    assert post(f"{URL}{path}/").status_code == 404
    # A project's own route can pass any name.
    request = RequestFactory().post("/", BODY, "application/json", headers={"x-token": SECRET})
    assert views.receive(request, path).status_code == 404


def test_get_request_gets_405_whatever_the_function_does(look_up):
    look_up(lambda provider, tenant: None if provider == "unknown" else int(tenant or 1) and SECRET)
    for path in ("unknown/", "stripe/", "stripe/wp-admin/", "other/"):
        response = Client().get(f"/webhooks/in/{path}")
        assert (response.status_code, response["Allow"]) == (405, "POST")
    with pytest.raises(ValueError, match="wp-admin"):
        post("/webhooks/in/stripe/wp-admin/")
