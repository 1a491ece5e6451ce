"""Validation and encrypted storage of client certificates, private CAs and OAuth clients."""

import datetime
from typing import Any

import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)

from tests.support.api import rows
from tests.support.api.client import Api, errors
from webhooks_app.actions.endpoints.secrets import reencrypt_secrets
from webhooks_app.destinations.config import EndpointConfig, load_configs
from webhooks_app.models import AuditEntry, Endpoint

pytestmark = pytest.mark.django_db

AUTHORITY = trustme.CA()
TRUSTED = AUTHORITY.cert_pem.bytes().decode()
DAY = datetime.timedelta(days=1)
PAST = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)


def pair(**dates: Any) -> dict[str, str]:
    """Return a certificate and its key."""
    certificate = AUTHORITY.issue_cert("sender.example.com", **dates)
    return {
        "certificate": certificate.cert_chain_pems[0].bytes().decode(),
        "key": certificate.private_key_pem.bytes().decode(),
    }


CERTIFICATE, OTHER = pair(), pair()
OAUTH = {
    "token_url": "https://login.hooks.test/token",
    "client_id": "me",
    "client_secret": "hidden-8",
    "scope": "events.write",
}
ALL = {"client_certificate": CERTIFICATE, "ca_certificates": TRUSTED, "oauth": OAUTH}


def config(path: str) -> EndpointConfig:
    row = Endpoint.objects.get(public_id=path.rpartition("/")[2])
    return load_configs("default", [row.pk])[row.pk]


@pytest.fixture
def path(mine: Api) -> str:
    """Set up an endpoint that uses all of these options."""
    response = mine.post(
        "/webhooks", {"url": "https://x.hooks.test/in", "events": ["*"], "authentication": ALL}
    )
    assert response.status_code == 201, response.json()
    return f"/webhooks/{response.json()['id']}"


def test_secrets_are_used_and_never_shown(mine: Api, path: str) -> None:
    response = mine.get(path)
    shown = response.json()["authentication"]
    assert shown["oauth"] == {name: value for name, value in OAUTH.items() if name != "client_secret"}
    assert shown["client_certificate"].keys() == {"certificate", "expires_at"}
    assert shown["ca_certificates"] == TRUSTED
    content = response.content.decode() + str(list(AuditEntry.objects.values()))
    row = str(Endpoint.objects.values_list("authentication", flat=True).get(public_id=response.json()["id"]))
    for text in (content, row):
        assert "hidden-8" not in text
        assert "PRIVATE KEY" not in text
    used = config(path)
    assert used.oauth is not None
    assert used.oauth.client_secret == "hidden-8"
    assert used.certificates is not None
    assert "PRIVATE KEY" in used.certificates.key
    assert "hidden-8" not in repr(used)
    assert "PRIVATE KEY" not in repr(used)


def test_omitted_values_are_kept(mine: Api, path: str) -> None:
    before = config(path)
    shown = mine.get(path).json()["authentication"]
    kept = {
        "client_certificate": {"certificate": shown["client_certificate"]["certificate"]},
        "oauth": {**shown["oauth"], "scope": "other"},
    }
    assert mine.patch(path, {"authentication": kept}).status_code == 200
    after = config(path)
    assert after.certificates is not None
    assert before.certificates is not None
    assert (after.certificates.key, after.certificates.trusted) == (before.certificates.key, "")
    assert after.oauth is not None
    assert (after.oauth.client_secret, after.oauth.scope) == ("hidden-8", "other")
    assert mine.patch(path, {"authentication": None}).json()["authentication"] is None
    assert (config(path).certificates, config(path).oauth) == (None, None)


def test_no_other_host_gets_tokens_or_the_client_secret(mine: Api, path: str) -> None:
    before, other = rows.snapshot(), "https://mine.hooks.test/"
    elsewhere = {name: value for name, value in OAUTH.items() if name != "client_secret"}
    assert list(errors(mine.patch(path, {"url": other}))) == ["authentication"]
    same = {"url": other, "authentication": {"oauth": elsewhere}}
    assert list(errors(mine.patch(path, same))) == ["authentication/oauth/client_secret"]
    for token_url in (f"{other}token", f"{OAUTH['token_url']}/of/somebody/else"):
        changed = {"authentication": {"oauth": {**elsewhere, "token_url": token_url}}}
        assert list(errors(mine.patch(path, changed))) == ["authentication/oauth/client_secret"]
    assert rows.snapshot() == before
    assert mine.patch(path, {"url": other, "authentication": {"oauth": OAUTH}}).status_code == 200


def weak() -> dict[str, str]:
    """Return a key that no receiver accepts."""
    key = rsa.generate_private_key(65537, 1024)
    return {
        **CERTIFICATE,
        "key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
    }


def encrypted() -> dict[str, str]:
    key = rsa.generate_private_key(65537, 2048)
    locked = BestAvailableEncryption(b"x")
    return {**CERTIFICATE, "key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, locked).decode()}


@pytest.mark.parametrize(
    ("given", "at"),
    [
        ({"client_certificate": {**CERTIFICATE, "key": OTHER["key"]}}, "client_certificate/certificate"),
        ({"client_certificate": weak()}, "client_certificate/certificate"),
        ({"client_certificate": encrypted()}, "client_certificate/key"),
        ({"client_certificate": {**CERTIFICATE, "key": CERTIFICATE["key"] * 20}}, "client_certificate/key"),
        ({"client_certificate": {**CERTIFICATE, "key": "-----"}}, "client_certificate/key"),
        ({"client_certificate": {"certificate": CERTIFICATE["certificate"]}}, "client_certificate/key"),
        (
            {"client_certificate": pair(not_before=PAST, not_after=PAST + DAY)},
            "client_certificate/certificate",
        ),
        ({"ca_certificates": "trust me"}, "ca_certificates"),
        ({"oauth": {**OAUTH, "token_url": "https://169.254.169.254/"}}, "oauth/token_url"),
        ({"oauth": {**OAUTH, "client_secret": "ü"}}, "oauth/client_secret"),
        ({"oauth": {"token_url": OAUTH["token_url"], "client_id": "me"}}, "oauth/client_secret"),
        ({"oauth": {**OAUTH, "grant_type": "password"}}, "oauth/grant_type"),
        ({"basic": {}}, "basic"),
    ],
)
def test_unusable_credentials_are_rejected(mine: Api, given: dict[str, Any], at: str) -> None:
    before = rows.snapshot()
    wanted = {"url": "https://x.hooks.test/in", "events": ["*"], "authentication": given}
    assert list(errors(mine.post("/webhooks", wanted))) == [f"authentication/{at}"]
    assert rows.snapshot() == before


def test_credentials_are_reencrypted_and_deleted_with_webhook(mine: Api, path: str, settings: Any) -> None:
    before, keys = config(path), settings.WEBHOOKS["MASTER_KEYS"]
    new = "A" * 43 + "="
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [new, *keys]}
    assert reencrypt_secrets().remaining == 0
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MASTER_KEYS": [new]}
    after = config(path)
    assert (after.certificates, after.oauth) == (before.certificates, before.oauth)
    assert mine.delete(path).status_code == 204
    assert Endpoint.objects.get(public_id=path.rpartition("/")[2]).authentication is None


def test_resource_is_stored_shown_and_used(mine: Api, path: str):
    oauth = {**OAUTH, "resource": "https://api.hooks.test/"}
    assert mine.patch(path, {"authentication": {"oauth": oauth}}).status_code == 200
    assert mine.get(path).json()["authentication"]["oauth"]["resource"] == oauth["resource"]
    assert config(path).oauth.resource == oauth["resource"]


@pytest.mark.parametrize(
    ("url", "is_unused"), [("rediss://x.hooks.test/orders", True), ("https://x.hooks.test/in", False)]
)
def test_oauth_outside_http_causes_a_warning(mine: Api, settings, url, is_unused):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": ["redis"]}
    values = {"authentication": {"oauth": OAUTH}}
    created = mine.post("/webhooks", {"url": url, "events": ["*"], **values}).json()
    path = f"/webhooks/{created['id']}"
    removed = mine.patch(path, {"authentication": None}).json()
    added = mine.patch(path, values).json()
    has_warning = ["only to HTTP" in " ".join(body.get("warnings", ())) for body in (created, removed, added)]
    assert has_warning == [is_unused, False, is_unused]
