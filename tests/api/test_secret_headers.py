"""Secret headers are detected by name, encrypted, never returned and never sent to another host."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.actions.receiving import receiver
from tests.support.api import rows
from tests.support.api.client import Api, errors
from tests.support.net.receiver import Receiver
from tests.support.pages.admin import settings_url
from webhooks_app.actions.endpoints.secrets import reencrypt_secrets
from webhooks_app.destinations.config import load_configs
from webhooks_app.models import Endpoint

__all__ = ["receiver"]

pytestmark = pytest.mark.django_db

AUTHORIZATION = {"name": "Authorization", "value": "Bearer hidden-7"}
KEY = {"name": "DD-API-KEY", "value": "hidden-7"}
TEAM = {"name": "X-Team", "value": "blue"}


@pytest.fixture
def port(receiver: Receiver, settings: Any) -> int:
    """Set up a receiver that every hostname resolves to."""
    plain = {"REQUIRE_HTTPS": False, "EXTRA_PORTS": [receiver.port]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **plain}
    return receiver.port


@pytest.fixture
def path(port: int) -> str:
    """Set up an endpoint with two secret headers and a plain one."""
    url = f"http://x.hooks.test:{port}/in"
    return f"/webhooks/{rows.endpoint(url=url, headers=[AUTHORIZATION, KEY, TEAM]).public_id}"


def test_secret_headers_cannot_be_redirected_to_another_host(
    mine: Api, path: str, port: int, receiver: Receiver
) -> None:
    before, other = rows.snapshot(), f"http://mine.hooks.test:{port}/"
    rejected = mine.patch(path, {"url": other})
    assert rejected.status_code == 400
    messages = [error["message"] for error in rejected.json()["errors"]]
    assert all(
        name in message for name, message in zip(("Authorization", "DD-API-KEY"), messages, strict=True)
    )
    kept = [{"name": "DD-API-KEY", "secret": True}, {"name": "authorization", "secret": True}]
    assert list(errors(mine.patch(path, {"url": other, "headers": kept}))) == [
        "headers/0/value",
        "headers/1/value",
    ]
    assert rows.snapshot() == before
    assert mine.patch(path, {"url": other, "headers": [TEAM, {**KEY, "value": "mine"}]}).status_code == 200
    assert mine.post(f"{path}/test").json()["status"] == "succeeded"
    [(sent, _)] = receiver.requests
    assert "hidden-7" not in str(sent)
    assert (sent["dd-api-key"], sent["x-team"]) == ("mine", "blue")


@pytest.mark.parametrize("host", ["http://x.hooks.test", "http://y.hooks.test:{}", "https://x.hooks.test:{}"])
def test_another_port_name_or_scheme_is_another_host(mine: Api, path: str, port: int, host: str) -> None:
    assert mine.patch(path, {"url": host.format(port)}).status_code == 400


@pytest.mark.parametrize("url", ["HTTP://X.hooks.TEST:{}/in", "http://x.hooks.test:{}/other?a=b"])
def test_same_host_keeps_secret_headers(
    mine: Api, path: str, port: int, url: str, receiver: Receiver
) -> None:
    assert mine.patch(path, {"url": url.format(port)}).status_code == 200
    mine.post(f"{path}/test")
    assert receiver.requests[0][0]["authorization"] == "Bearer hidden-7"


def test_credential_headers_are_encrypted_by_default(mine: Api) -> None:
    open_key = {**KEY, "name": "X-Public-Key", "value": "seen", "secret": False}
    given = [AUTHORIZATION, KEY, open_key, TEAM]
    created = mine.post("/webhooks", {"url": "https://x.hooks.test/", "events": [], "headers": given}).json()
    assert created["headers"] == [
        {"name": "Authorization", "secret": True},
        {"name": "DD-API-KEY", "secret": True},
        {"name": "X-Public-Key", "value": "seen", "secret": False},
        {"name": "X-Team", "value": "blue", "secret": False},
    ]
    assert "hidden-7" not in str(rows.snapshot())


def test_plaintext_credential_is_hidden_and_encrypted_by_reseal(
    mine: Api, admin_client: Any, path: str, receiver: Receiver
) -> None:
    Endpoint.objects.update(headers=[AUTHORIZATION, KEY, TEAM])
    shown = mine.get(path).json()["headers"]
    assert shown[:2] == [{"name": "Authorization", "secret": True}, {"name": "DD-API-KEY", "secret": True}]
    endpoint = Endpoint.objects.get()
    page = admin_client.get(settings_url(endpoint.pk)).content.decode()
    assert "blue" in page
    assert "hidden-7" not in page
    assert mine.patch(path, {"url": "https://mine.hooks.test/"}).status_code == 400
    assert reencrypt_secrets().done == 1
    assert "hidden-7" not in str(rows.snapshot())
    assert reencrypt_secrets().done == 0
    sent = load_configs("default", [endpoint.pk])[endpoint.pk].headers
    assert sent == tuple((each["name"], each["value"]) for each in (AUTHORIZATION, KEY, TEAM))


def test_plaintext_credential_is_encrypted_when_kept_in_update(mine: Api, path: str) -> None:
    Endpoint.objects.update(headers=[AUTHORIZATION])
    kept = {"name": "Authorization", "secret": True}
    assert mine.patch(path, {"headers": [kept, TEAM]}).json()["headers"][0] == kept
    assert "hidden-7" not in str(rows.snapshot())
    [endpoint] = load_configs("default", Endpoint.objects.values_list("pk", flat=True)).values()
    assert endpoint.headers[0] == ("Authorization", "Bearer hidden-7")


def test_a_signature_cannot_be_forged_by_another_spelling(api: Callable[..., Api]) -> None:
    for name in ("Webhook_Signature", "Transfer_Encoding", "content_length"):
        body = {"url": "https://x.hooks.test/", "events": [], "headers": [{"name": name, "value": "x"}]}
        assert list(errors(api().post("/webhooks", body))) == ["headers/0/name"]
