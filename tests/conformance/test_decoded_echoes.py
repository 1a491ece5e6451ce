"""Servers report credentials decoded or in part. Such a response is not stored, and other responses are."""

from base64 import b64encode

import pytest

from tests.support.actions.builders import make_endpoint
from tests.support.net.servers import reply
from webhooks_app import endpoints
from webhooks_app.actions.endpoints import url_verification
from webhooks_app.core.text.untrusted import MAX_SEARCH_BYTES, REDACTED_RESPONSE
from webhooks_app.models import Attempt

pytestmark = pytest.mark.django_db

PLACEHOLDER = REDACTED_RESPONSE.encode()


def basic(login):
    return f"Basic {b64encode(login.encode()).decode()}"


def resolve(reference):
    return basic("shop:hunter2").removeprefix("Basic ")


def add_endpoint(consumer, authorization):
    make_endpoint(url=consumer.url, headers=[{"name": "Authorization", "value": authorization}])


def read_response():
    attempt = Attempt.objects.get()
    return bytes(attempt.reply_body), {name.lower(): value for name, value in attempt.reply_headers}


@pytest.mark.parametrize("password", ["hunter2", "пароль"])
def test_echoed_password_is_not_stored(emit, consumer, password):
    add_endpoint(consumer, basic(f"shop:{password}"))
    header = f"X-Password: {password}\r\nX-User: shop".encode()
    body = f"[PHP_AUTH_PW] => {password}".encode()
    consumer.answer(b"HTTP/1.1 500 Oops\r\nContent-Length: %d\r\n%b\r\n\r\n%b" % (len(body), header, body))
    emit()
    body, headers = read_response()
    assert (body, headers["x-password"], headers["x-user"]) == (PLACEHOLDER, REDACTED_RESPONSE, "shop")


def test_echoed_password_from_a_secret_store_is_not_stored(emit, consumer, configure):
    configure(SECRET_RESOLVER=f"{__name__}.resolve")
    add_endpoint(consumer, "Basic ${vault://login}")
    consumer.answer(reply("500 Oops", b"[PHP_AUTH_PW] => hunter2"))
    emit()
    assert read_response()[0] == PLACEHOLDER


@pytest.mark.parametrize("password", ["3600", "json", "Retry", "password"])
def test_weak_password_leaves_an_ordinary_response_intact(emit, consumer, password):
    add_endpoint(consumer, basic(f"admin:{password}"))
    body = b"Wrong password for admin.".ljust(MAX_SEARCH_BYTES - 1)
    consumer.answer(reply("429 Busy", body, "Retry-After: 3600", "Content-Type: application/json"))
    emit()
    stored_body, headers = read_response()
    assert stored_body.startswith(b"Wrong password for admin.")
    assert (headers["retry-after"], headers["content-type"]) == ("3600", "application/json")


@pytest.mark.parametrize("echo", [r"Tk9+x7\/Qz81==", r"Tk9\u002Bx7/Qz81==", "Tk9%2bx7%2fQz81%3d%3d"])
def test_token_from_the_query_is_not_stored_with_other_escapes(emit, consumer, echo):
    make_endpoint(url=f"{consumer.url}?token=Tk9%2Bx7%2FQz81%3D%3D")
    consumer.answer(reply("500 Oops", f'{{"token": "{echo}"}}'.encode(), f"X-Token: {echo}", "X-Other: 1"))
    emit()
    body, headers = read_response()
    assert (body, headers["x-token"], headers["x-other"]) == (PLACEHOLDER, REDACTED_RESPONSE, "1")


@pytest.mark.parametrize("transport", ["curl", "requests"])
@pytest.mark.parametrize(
    ("query", "login", "echo"),
    [
        ("?site=https://shop.example.com", "", r"https:\/\/shop.example.com"),
        ("?name=Acme+Orders+EU", "", "Acme Orders EU"),
        ("", "acme-webhooks:secret", "acme-webhooks"),
        ("", "shop:hunter2", "hunter2"),
    ],
)
def test_challenge_is_met_by_a_response_that_is_not_stored(
    product, consumer, monkeypatch, transport, query, login, echo
):
    product(URL_PROOF="challenge", TRANSPORT=transport)
    monkeypatch.setattr(url_verification, "new_challenge", lambda: "sesame")
    headers = [{"name": "Authorization", "value": basic(login)}] if login else []
    endpoint = make_endpoint(url=consumer.url + query, headers=headers)
    consumer.answer(reply("200 OK", f'{{"note": "{echo}", "challenge": "sesame"}}'.encode()))
    assert endpoints.test(endpoint).error == ""
    assert read_response()[0] == PLACEHOLDER


@pytest.mark.parametrize("login", ["shop:acmecorp", "acmecorp:secret"])
def test_handshake_accepts_an_origin_that_contains_a_credential(product, consumer, login):
    product(URL_PROOF="handshake", SITE_URL="https://hooks.acmecorp.example.com")
    endpoint = make_endpoint(url=consumer.url, headers=[{"name": "Authorization", "value": basic(login)}])
    consumer.answer(reply("200 OK", b"", "WebHook-Allowed-Origin: hooks.acmecorp.example.com"))
    assert endpoints.test(endpoint).error == ""
