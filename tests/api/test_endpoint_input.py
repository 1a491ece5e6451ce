"""Pasted values are trimmed, and errors about URLs and limits explain how to proceed."""

import base64
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.api.client import Api, errors
from webhooks_app import create_endpoint, endpoints
from webhooks_app.actions.access import callers
from webhooks_app.destinations.encryption import decrypt_credential
from webhooks_app.models import Endpoint

URL = "https://x.hooks.test/in"
WEBHOOK = {"url": URL, "events": ["order.*"]}
SECRET = "whsec_" + base64.b64encode(bytes(range(128, 160))).decode()
paddings = pytest.mark.parametrize("padded", ["{} ", "\t{}\r\n", "\ufeff{}\u200b", "\xa0{}\u200e"])


@paddings
def test_rest_api_trims_pasted_values(mine: Api, padded: str) -> None:
    pad = padded.format
    fields = {
        "url": pad(URL),
        "events": [pad("order.*")],
        "headers": [{"name": pad("X-Team"), "value": pad("a b")}],
    }
    created = mine.post("/webhooks", {**fields, "secret": pad(SECRET)}).json()
    assert created["secret"] == SECRET
    for webhook in (created, mine.patch(f"/webhooks/{created['id']}", fields).json()):
        assert (webhook["url"], webhook["events"]) == (URL, ["order.*"])
        assert webhook["headers"] == [{"name": "X-Team", "value": "a b", "secret": False}]


@paddings
@pytest.mark.django_db
def test_python_api_trims_pasted_values(padded: str) -> None:
    pad = padded.format
    oauth = {"token_url": pad(URL), "client_id": pad("id"), "client_secret": pad("hush")}
    endpoint = create_endpoint(pad(URL), [pad("order.*")], "a", authentication={"oauth": oauth}).endpoint
    stored = endpoint.authentication["oauth"]
    assert (endpoint.url, stored["token_url"], stored["client_id"]) == (URL, URL, "id")
    assert decrypt_credential(endpoint.public_id, "client_secret", stored["sealed"]) == "hush"
    assert endpoints.update(endpoint, url=pad(f"{URL}2")).url == f"{URL}2"
    assert endpoints.rotate(endpoint, secret=pad(SECRET)).secret == SECRET


@pytest.mark.parametrize(
    ("field", "value", "warning"),
    [
        ("tenant_id", "acme ", "The tenant ID 'acme '"),
        ("partner_id", "\u200bp", r"The partner ID '\u200bp'"),
        ("identity_ids", ["1", " 2"], "The identity ID ' 2'"),
    ],
)
def test_padded_id_is_kept_with_a_warning(
    api: Callable[..., Api], field: str, value: Any, warning: str
) -> None:
    body = {**WEBHOOK, "platform": field == "identity_ids", field: value}
    created = api("platform").post("/webhooks", body).json()
    assert getattr(Endpoint.objects.get(), field) == value
    assert any(each.startswith(warning) for each in created["warnings"])


@pytest.mark.parametrize(
    ("changes", "warning"),
    [
        ({"identity_ids": ["43 "]}, "The identity ID '43 '"),
        (
            {"url": "https://hooks.slack.com/services/T0/B0/x", "format": "envelope"},
            "To post messages to Slack",
        ),
    ],
)
def test_update_warns_in_the_api_and_in_python(
    mine: Api, caplog: Any, settings: Any, changes: dict[str, Any], warning: str
) -> None:
    hosts = {"*.hooks.test": ["127.0.0.1"], "hooks.slack.com": ["127.0.0.1"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, "STATIC_HOSTS": hosts}
    webhook_id = mine.post("/webhooks", WEBHOOK).json()["id"]
    [message] = mine.patch(f"/webhooks/{webhook_id}", changes).json()["warnings"]
    assert message.startswith(warning)
    endpoints.update(webhook_id, **changes)
    assert warning in caplog.text


def test_padded_tenant_of_a_key_or_link_is_logged(api: Callable[..., Api], caplog: Any) -> None:
    api("tenant:a ")
    api("platform").post("/portal-links", {"tenant_id": "b "})
    assert "The tenant ID 'a '" in caplog.text
    assert "The tenant ID 'b '" in caplog.text


def test_longest_identity_filter_is_accepted(mine: Api) -> None:
    ids = [f"{number:0128}" for number in range(1000)]
    assert mine.post("/webhooks", {**WEBHOOK, "identity_ids": ids}).json()["identity_ids"] == ids


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("https://ann:pw@x.hooks.test/", "add an Authorization header"),
        ("https://ann:pä@x.hooks.test/", "add an Authorization header"),
        (f"{URL}/My Job/build", "U+0020 SPACE; percent-encode it as %20"),
        (f"{URL}?a=b|c", '"|"; percent-encode it as %7C'),
        (URL + "/{id}", '"{"; percent-encode it as %7B'),
        (f"{URL}?off=50%", '"%"; percent-encode it as %25'),
        (f"{URL}/café", '"é"; percent-encode it as %C3%A9'),
        (f"{URL}/a\u200bb", "U+200B ZERO WIDTH SPACE; remove it"),
        (f"{URL}%0A", "%0A; remove it"),
        (f"{URL}?channel=#ops", "write # as %23"),
        ("https://bücher.hooks.test/", '"ü"; write it in its punycode form'),
        ("https://my_shop.hooks.test/", 'cannot contain "_"'),
    ],
)
def test_url_error_names_the_cause_and_the_fix(mine: Api, url: str, advice: str) -> None:
    assert advice in errors(mine.post("/webhooks", {**WEBHOOK, "url": url}))["url"]


def test_credentials_in_a_token_url_point_to_the_client_secret(mine: Api) -> None:
    oauth = {"token_url": "https://id:pw@x.hooks.test/", "client_id": "id", "client_secret": "pw"}
    response = mine.post("/webhooks", {**WEBHOOK, "authentication": {"oauth": oauth}})
    assert "use client_id and client_secret" in errors(response)["authentication/oauth/token_url"]


@pytest.mark.parametrize("scope", ["platform", "tenant:a"])
@pytest.mark.parametrize(("path", "bucket"), [("/events", "key"), ("/webhooks", "operation")])
def test_rate_limit_error_explains_how_to_avoid_it(
    api: Callable[..., Api], settings: Any, monkeypatch: Any, scope: str, path: str, bucket: str
) -> None:
    monkeypatch.setattr(callers, "now_seconds", lambda: 0.0)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "API_RATE_LIMITS": {bucket: 1}}
    caller = api(scope)
    caller.post(path, {})
    problem = caller.post(path, {}).json()
    assert f"this {bucket} is 1 per minute" in problem["detail"]
    assert ("API_RATE_LIMITS" in problem["fix"]) == (scope == "platform")
    assert ("v1/events/batch" in problem["fix"]) == (path == "/events")
