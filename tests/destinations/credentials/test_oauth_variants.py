"""Token servers that differ in client authentication, TLS and response format."""

import json
import ssl
from urllib.parse import parse_qs

import pytest
import trustme

from tests.support.credentials import deliver, get_cause, http_server, register
from webhooks_app.destinations import oauth

pytestmark = pytest.mark.django_db(transaction=True)

SECRET = "a+b&c=" * 500
PRIVATE_CA, PUBLIC_CA = trustme.CA(), trustme.CA()


def issue(**fields):
    return lambda _: (200, json.dumps({"access_token": "token-1", **fields}).encode())


def require_form(request):
    if "authorization" in request.headers or parse_qs(request.body.decode())["client_secret"] != [SECRET]:
        return 401, b'{"error": "invalid_client"}'
    return issue(expires_in=1e-9)(request)


def client_of(issuer, **fields):
    return {"oauth": {"token_url": issuer.url, "client_id": "shop", "client_secret": SECRET, **fields}}


def tls_context(authority, verify_mode=ssl.CERT_NONE):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(context)
    authority.configure_trust(context)
    context.verify_mode = verify_mode
    return context


@pytest.mark.parametrize(
    ("fields", "uses_basic"),
    [({}, [True, False, False]), ({"auth_method": "client_secret_post"}, [False, False])],
)
def test_secret_is_sent_in_the_form(mine, fields, uses_basic):
    with http_server(require_form) as issuer, http_server() as receiver:
        register(mine, receiver.url, authentication=client_of(issuer, **fields))
        assert [deliver().error, deliver().error] == ["", ""]
    assert ["authorization" in each.headers for each in issuer.requests] == uses_basic


@pytest.mark.parametrize(
    ("fields", "requests"), [({"auth_method": "client_secret_basic"}, 1), ({"client_secret": "wrong"}, 2)]
)
def test_rejected_client_is_explained(mine, fields, requests):
    with http_server(require_form) as issuer:
        register(mine, issuer.url, authentication=client_of(issuer, **fields))
        assert get_cause(deliver()) == ("token_client", "receiver")
    assert len(issuer.requests) == requests


@pytest.mark.parametrize("fields", [{}, *({"token_type": each} for each in ("BearerToken", "JWT", None))])
def test_token_types(mine, fields):
    with http_server(issue(**fields)) as issuer, http_server() as receiver:
        register(mine, receiver.url, authentication=client_of(issuer))
        assert deliver().error == ""
    assert receiver.requests[0].headers["authorization"] == "Bearer token-1"


def test_lifetime_can_be_a_string(mine, monkeypatch):
    with http_server(issue(expires_in="60")) as issuer, http_server() as receiver:
        register(mine, receiver.url, authentication=client_of(issuer))
        for now, tokens in ((0, 1), (30, 1), (61, 2)):
            monkeypatch.setattr(oauth, "monotonic", lambda now=now: now)
            assert (deliver().error, len(issuer.requests)) == ("", tokens)


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["curl", "requests"])
@pytest.mark.parametrize(
    ("server", "error"),
    [
        pytest.param((PRIVATE_CA, ssl.CERT_REQUIRED), "", id="private CA and mutual TLS"),
        pytest.param((PUBLIC_CA, ssl.CERT_NONE), "", id="public CA"),
        pytest.param((PUBLIC_CA, ssl.CERT_OPTIONAL), "", id="client certificate rejected"),
        pytest.param((trustme.CA(), ssl.CERT_NONE), "token_unavailable", id="unknown CA"),
    ],
)
def test_token_server_tls(mine, settings, transport, server, error):
    leaf = PRIVATE_CA.issue_cert("sender.example.com")
    pair = {
        "certificate": leaf.cert_chain_pems[0].bytes().decode(),
        "key": leaf.private_key_pem.bytes().decode(),
    }
    tls = {"client_certificate": pair, "ca_certificates": PRIVATE_CA.cert_pem.bytes().decode()}
    with (
        PUBLIC_CA.cert_pem.tempfile() as bundle,
        http_server(issue(), tls_context(*server)) as issuer,
        http_server(tls=tls_context(PRIVATE_CA, ssl.CERT_REQUIRED)) as receiver,
    ):
        settings.WEBHOOKS = {**settings.WEBHOOKS, "CA_BUNDLE": bundle, "TRANSPORT": transport}
        register(mine, receiver.url, authentication=client_of(issuer) | tls)
        assert deliver().error == error
    assert len(issuer.requests) == len(receiver.requests) == (0 if error else 1)


def test_client_certificate_can_be_rejected_after_the_handshake(mine):
    """A proxy such as nginx responds to an unknown client certificate with a 400."""
    leaf, connections = PRIVATE_CA.issue_cert("sender.example.com"), []
    pair = {
        "certificate": leaf.cert_chain_pems[0].bytes().decode(),
        "key": leaf.private_key_pem.bytes().decode(),
    }
    tls = {"client_certificate": pair, "ca_certificates": PRIVATE_CA.cert_pem.bytes().decode()}
    context = tls_context(PRIVATE_CA, ssl.CERT_OPTIONAL)
    context.sni_callback = lambda connection, *_: connections.append(connection)

    def respond(request):
        return (400, b"") if connections[-1].getpeercert() else issue()(request)

    with http_server(respond, context) as issuer, http_server(tls=tls_context(PRIVATE_CA)) as receiver:
        register(mine, receiver.url, authentication=client_of(issuer) | tls)
        assert (deliver().error, len(issuer.requests)) == ("", 2)


def test_token_request_names_the_product(mine, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PRODUCT_NAME": "Acme"}
    with http_server(issue()) as issuer, http_server() as receiver:
        register(mine, receiver.url, authentication=client_of(issuer))
        assert deliver().error == ""
    assert [request.headers["user-agent"] for request in issuer.requests] == ["Acme-Webhooks/1.0"]
