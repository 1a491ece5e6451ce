"""URLs can contain secrets, so failures never reveal them outside the owner's views."""

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import requests
from django.contrib import admin
from django.contrib.auth.models import Permission, User
from django.test import Client

from tests.conformance.consumer import Consumer
from tests.conformance.driving import attempts
from tests.conformance.failures import KINDS, FailureTrigger
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
from tests.support.stored_data import lines, tables
from webhooks_app import endpoints, signals
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable
from webhooks_app.admin.display import settings_url
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Attempt, Endpoint, Event

Emit = Callable[..., str]
PATH, QUERY = b"P4TH-CANARY", b"QU3RY-CANARY"
OWN_VIEWS = {"webhooks_app_endpoint"}


@pytest.fixture
def signal_arguments() -> Iterator[list[str]]:
    """The arguments of all signals that were sent."""
    messages: list[str] = []

    def on_signal(**values: Any) -> None:
        messages.append(repr(values))

    signal_list = (signals.attempt_recorded, signals.delivery_ended, signals.endpoint_disabled)
    for signal in signal_list:
        signal.connect(on_signal, weak=False)
    yield messages
    for signal in signal_list:
        signal.disconnect(on_signal)


@pytest.fixture
def registered(db: None, consumer: Consumer) -> Endpoint:
    """An endpoint whose URL holds a secret in its path and another in its query."""
    return make_endpoint(url=f"{consumer.url}/{PATH.decode()}?token={QUERY.decode()}")


@pytest.mark.slow
@pytest.mark.parametrize("failure", KINDS)
def test_failures_do_not_leak_url(
    failure: str,
    registered: Endpoint,
    emit: Emit,
    signal_arguments: list[str],
    caplog: pytest.LogCaptureFixture,
    consumer: Consumer,
    product: Callable[..., None],
    monkeypatch: pytest.MonkeyPatch,
):
    getattr(FailureTrigger(registered, consumer, product, monkeypatch), failure)()
    with caplog.at_level(logging.DEBUG):
        emit()
        assert [attempt.error for attempt in attempts()] == [failure]
        send_test(OPERATOR, registered)
        if failure != "status_410":
            disable(OPERATOR, registered)
        responses = api_responses(registered)
        delete_endpoint(OPERATOR, registered)
    check_tables()
    assert bool(Event.objects.filter(type="webhook.disabled")) == (failure == "status_410")
    assert len(signal_arguments) >= 1
    for text in (lines(caplog.records), repr(signal_arguments).encode(), *responses):
        for canary in (PATH, QUERY):
            assert canary not in text


def check_tables() -> None:
    """Only the endpoint stores the query. The path also appears in attempts, which the owner can read."""
    for name, rows in tables(without=OWN_VIEWS).items():
        assert QUERY not in rows, name
        assert (PATH in rows) == (name == "webhooks_app_attempt"), name


def api_responses(endpoint: Endpoint) -> list[bytes]:
    """Return the API's responses about an endpoint, except for the endpoint itself and its attempts."""
    key = create_api_key(OPERATOR, scope="tenant", scope_id="acme", permissions=["webhooks:manage"]).key
    client = Client(HTTP_AUTHORIZATION=f"Bearer {key}")
    own = f"/webhooks/v1/webhooks/{endpoint.public_id}"
    evidence = client.get(f"{own}/attempts").content
    assert PATH in evidence
    assert QUERY not in evidence
    assert PATH in client.get(own).content
    return [client.get(path).content for path in (f"{own}/deliveries", "/webhooks/v1/events")]


@pytest.mark.parametrize(
    "url",
    [
        "http://hooks.customer.com/P4TH-CANARY?token=QU3RY-CANARY",
        "https://user:US3R-CANARY@hooks.customer.com/P4TH-CANARY",
        "https://10.0.0.1/P4TH-CANARY?token=QU3RY-CANARY",
        "https://hooks.customer.com/P4TH-CANARY#QU3RY-CANARY",
        "https://P4TH-CANARY..customer.com/?QU3RY-CANARY",
        "https://[P4TH-CANARY/?QU3RY-CANARY",
        "https://localhost/P4TH-CANARY",
    ],
)
def test_validation_error_does_not_echo_url(db: None, url: str, caplog: pytest.LogCaptureFixture):
    key = create_api_key(OPERATOR, scope="tenant", scope_id="acme", permissions=["webhooks:manage"]).key
    client = Client(HTTP_AUTHORIZATION=f"Bearer {key}")
    with caplog.at_level(logging.DEBUG):
        response = client.post(
            "/webhooks/v1/webhooks", {"url": url, "events": ["*"]}, content_type="application/json"
        )
    assert (response.status_code, response.json()["errors"][0]["path"]) == (400, "url")
    for text in (response.content, lines(caplog.records), *tables().values()):
        assert b"CANARY" not in text


def test_exceptions_of_the_client_library_are_not_kept(
    registered: Endpoint, emit: Emit, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):
    """Exceptions from `requests` include the URL, so only an error code is stored."""

    def fail(self: Any, request: Any, **_: Any) -> None:
        raise requests.ConnectionError(f"cannot reach {request.url}")

    monkeypatch.setattr(requests.adapters.HTTPAdapter, "send", fail)
    with caplog.at_level(logging.DEBUG):
        emit()
    attempt = Attempt.objects.get()
    assert (attempt.error, attempt.detail) == ("dns", "failed")
    for text in (lines(caplog.records), *tables(without=OWN_VIEWS).values()):
        assert QUERY not in text


@pytest.mark.parametrize("permission", ["webhooks:read", "webhooks:secrets", "webhooks:manage"])
def test_only_a_manager_reads_the_query(registered: Endpoint, permission: str):
    key = create_api_key(OPERATOR, scope="tenant", scope_id="acme", permissions=[permission]).key
    client = Client(HTTP_AUTHORIZATION=f"Bearer {key}")
    masked = registered.url.partition("?")[0] + "?********"
    expected = registered.url if permission == "webhooks:manage" else masked
    assert client.get(f"/webhooks/v1/webhooks/{registered.public_id}").json()["url"] == expected
    assert client.get("/webhooks/v1/webhooks").json()["data"][0]["url"] == expected
    with pytest.raises(InvalidRequest, match="has a masked query string"):
        endpoints.update(registered, url=masked)


@pytest.mark.parametrize("is_manager", [False, True])
def test_only_a_manager_reads_the_query_of_the_token_url(registered: Endpoint, is_manager: bool):
    oauth = {"token_url": registered.url, "client_id": "shop", "client_secret": "hush"}
    endpoints.update(registered, authentication={"oauth": oauth})
    permission = "webhooks:manage" if is_manager else "webhooks:read"
    key = create_api_key(OPERATOR, scope="tenant", scope_id="acme", permissions=[permission]).key
    client = Client(HTTP_AUTHORIZATION=f"Bearer {key}")
    shown = client.get(f"/webhooks/v1/webhooks/{registered.public_id}").json()
    assert shown["authentication"]["oauth"]["token_url"] == shown["url"]

    user = User.objects.create(username="jo", is_staff=True)
    names = ["view_endpoint", "change_endpoint"] if is_manager else ["view_endpoint"]
    user.user_permissions.set(Permission.objects.filter(codename__in=names))
    client.force_login(user)
    page = client.get(settings_url(admin.site, registered))
    assert page.context["form"]["oauth_token_url"].value() == shown["url"]
    assert (QUERY in page.content) is is_manager


def test_echoed_query_is_not_stored(registered: Endpoint, emit: Emit, consumer: Consumer):
    target = f"/in/?token={QUERY.decode()}"
    consumer.answer(reply("301 Moved", f"See {target}".encode(), f"Location: {target}"))
    emit()
    attempt = Attempt.objects.get()
    assert bytes(attempt.reply_body) == b"See /in/?********"
    assert ["Location", "/in/?********"] in attempt.reply_headers


@pytest.mark.parametrize(
    "echo", ["/login/?next=/in%3Ftoken%3D{}", "/in?lang=en&token={}", '{{"error": "invalid token {}"}}']
)
def test_echoed_token_is_not_stored(registered: Endpoint, emit: Emit, consumer: Consumer, echo: str):
    text = echo.format(QUERY.decode())
    consumer.answer(reply("302 Found", text.encode(), f"Location: {text}"))
    emit()
    attempt = Attempt.objects.get()
    assert bytes(attempt.reply_body).decode() == echo.format("********")
    assert ["Location", echo.format("********")] in attempt.reply_headers
