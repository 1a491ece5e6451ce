"""The endpoint form behaves the same in the portal and the admin."""

import re
from html import unescape
from typing import Any

import pytest
import trustme
from django.test import Client
from django.utils import translation
from requests.auth import _basic_auth_str

from tests.support.net.receiver import Receiver
from tests.support.pages import rows
from tests.support.pages.admin import fields_of
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import Endpoint
from webhooks_app.pages.advice import FIELD_LINKS

from .editing import (
    OTHER_URL,
    URL,
    Editor,
    create,
    editor,
    portal,
    receiver,
    sent_headers,
    summary_links,
)

__all__ = ["editor", "portal", "receiver"]

OAUTH = {"token_url": "https://login.hooks.test/token", "client_id": "shop", "client_secret": "hush"}
BEARER = {"name": "Authorization", "value": "Bearer hush"}


@pytest.mark.slow
def test_credentials_and_headers_reach_the_receiver(editor: Editor, receiver: Receiver) -> None:
    basic = {"auth_method": "basic", "basic_username": "shop", "basic_password": " pä:ss "}
    editor.add(url=receiver.url("acme"), header_0_name="X-Team: a:b", **basic)
    editor.save(header_1_name="X-Api-Key", header_1_value="hush")
    expected = {
        "authorization": _basic_auth_str(b"shop", " pä:ss ".encode()),
        "x-team": "a:b",
        "x-api-key": "hush",
    }
    assert sent_headers(receiver).items() >= expected.items()

    editor.save(auth_method="bearer", bearer_token="Bearer hush\u200b")
    assert sent_headers(receiver).items() >= {**expected, "authorization": "Bearer hush"}.items()
    assert "hush" not in editor.client.get(editor.url).text + str(Endpoint.objects.get().headers)

    editor.save(auth_method="", header_0_name="", header_0_value="")
    assert sent_headers(receiver).keys() & expected.keys() == {"x-api-key"}


def test_credentials_in_the_url_become_basic_authentication(editor: Editor, receiver: Receiver) -> None:
    editor.add(url=receiver.url("acme").replace("://", "://shop:p%40ss@"))
    assert Endpoint.objects.get().url == receiver.url("acme")
    assert sent_headers(receiver)["authorization"] == _basic_auth_str("shop", "p@ss")


@pytest.mark.slow
@pytest.mark.parametrize("credentials", ["shop:hush#1", "shop:hush/1", "shop:hush?", "shop:hush@1", "hush"])
def test_unencoded_credentials_in_the_url(portal: Editor, receiver: Receiver, credentials: str) -> None:
    url = receiver.url("acme").replace("://", f"://{credentials}@")
    assert "hush" not in portal.add(url=url, rate_limit="0").text
    portal.add(url=url)
    username, _, password = credentials.partition(":")
    assert sent_headers(receiver)["authorization"] == _basic_auth_str(username, password)


def test_at_sign_after_a_port_is_part_of_the_path(portal: Editor, receiver: Receiver) -> None:
    url = f"{receiver.url('acme')}?to=jo@example.com"
    portal.add(url=url)
    assert Endpoint.objects.values_list("url", "headers").get() == (url, [])


def test_certificate_and_key_can_be_pasted_as_one_file(editor: Editor) -> None:
    issued = trustme.CA().issue_cert("client.hooks.test")
    certificate = issued.cert_chain_pems[0].bytes().decode()
    errors = editor.add(client_certificate=certificate).context["form"].errors
    assert errors == {"private_key": ["This field is required."]}
    editor.add(client_certificate=issued.private_key_and_cert_chain_pem.bytes().decode())
    assert Endpoint.objects.get().authentication["client_certificate"]["certificate"] == certificate


def test_rejected_cookie_is_not_displayed(editor: Editor) -> None:
    response = editor.add(header_0_name="Cookie", header_0_value="id=hush")
    assert "Cookie is a reserved header name" in response.text
    assert "hush" not in response.text


def test_durations_have_units(editor: Editor) -> None:
    assert editor.add(timeout="5m").context["form"].errors == {"timeout": ["Must be from 0.1s to 1m"]}
    editor.add(retry_delays="30 seconds; 5 Minutes, 1 hour, 2 hrs, 1 day", timeout="20 secs")
    expected = {"waits": [30, 300, 3_600, 7_200, 86_400], "total_timeout": 20}
    assert Endpoint.objects.get().policy_overrides == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "values",
    [
        {"header_0_name": "Host", "header_0_value": "a"},
        {"header_0_name": "X Team", "header_0_value": "a"},
        {"header_0_name": "X-Team", "header_0_value": "ü"},
        {"header_0_name": "A", "header_0_value": "a", "header_1_name": "a", "header_1_value": "a"},
        {"auth_method": "bearer", "bearer_token": "ü"},
        {"auth_method": "oauth", "oauth_token_url": URL, "oauth_client_id": "shop"},
        {"ca_certificates": "text"},
        {"rate_limit": "0"},
        {"retry_delays": "400d"},
        {"retry_delays": "1m," * 30},
        {"timeout": "none"},
    ],
)
def test_errors_in_advanced_options_are_translated(portal: Editor, values: dict[str, str]) -> None:
    messages = set()
    for language in ("en", "de"):
        with translation.override(language):
            [[message]] = portal.add(**values).context["form"].errors.values()
            messages.add(message)
    assert len(messages) == 2


@pytest.mark.slow
def test_basic_authentication_with_an_empty_password(editor: Editor, receiver: Receiver) -> None:
    editor.add(url=receiver.url("acme").replace("://", "://key1:@"))
    editor.save(description="The credentials are kept.")
    assert sent_headers(receiver)["authorization"] == _basic_auth_str("key1", "")
    values = {"basic_username": "hush", "basic_password_is_empty": "on"}
    rejected = editor.edit(**values, basic_password="unused")
    assert "basic_password_is_empty" in summary_links(rejected)
    assert "hush" not in rejected.text + editor.edit(url="https://hush:@/").text
    editor.save(**values)
    assert sent_headers(receiver)["authorization"] == _basic_auth_str("hush", "")


@pytest.mark.slow
def test_oauth_and_certificates_are_edited_independently(editor: Editor) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert("client.hooks.test")
    blobs = {
        "client_certificate": issued.cert_chain_pems[0],
        "private_key": issued.private_key_pem,
        "ca_certificates": authority.cert_pem,
    }
    pasted = {name: blob.bytes().decode().replace("\n", "\r\n") for name, blob in blobs.items()}
    editor.add(auth_method="oauth", **{f"oauth_{key}": value for key, value in OAUTH.items()}, **pasted)
    before = Endpoint.objects.get().authentication
    assert before.keys() == {"oauth", "client_certificate", "ca_certificates"}
    page = editor.client.get(editor.url).text
    assert [text for text in ("hush", "PRIVATE KEY", before["oauth"]["sealed"]) if text in page] == []
    assert editor.save(oauth_scope="a b", oauth_auth_method="client_secret_post").authentication == {
        **before,
        "oauth": {**before["oauth"], "scope": "a b", "auth_method": "client_secret_post"},
    }
    assert editor.save(oauth_resource="urn:api").authentication["oauth"]["resource"] == "urn:api"
    assert editor.save(oauth_scope="a").authentication["oauth"]["resource"] == "urn:api"
    assert summary_links(editor.edit(oauth_token_url=OTHER_URL)) == ["oauth_client_secret"]
    assert editor.save(auth_method="", client_certificate="", ca_certificates="").authentication is None


@pytest.mark.slow
def test_delivery_options(editor: Editor) -> None:
    editor.add(
        rate_limit="2.5",
        format="raw",
        method="PUT",
        signing="sha256",
        policy="strict",
        retry_delays="30, 5 min, 1.5h",
        timeout="8s",
    )
    endpoint = Endpoint.objects.get()
    assert (endpoint.format, endpoint.method, endpoint.policy) == ("raw", "PUT", "strict")
    assert endpoint.secrets.get().scheme == "sha256"
    assert endpoint.rate_limit == {"per_second": 2.5, "burst": 2.5}
    assert endpoint.policy_overrides == {"waits": [30, 300, 5400], "total_timeout": 8}
    endpoint = editor.save(rate_limit="", retry_delays="none", timeout="")
    assert (endpoint.rate_limit, endpoint.policy_overrides) == (None, {"waits": []})


def test_payload_version_is_pinned_and_released(editor: Editor, configure: Any) -> None:
    configure(API_VERSION="2026-01-01")
    editor.add(api_version="latest")
    configure(API_VERSION="2026-06-01")
    assert editor.save(format="raw").api_version == "2026-01-01"
    assert editor.save(api_version="").api_version is None


def test_untouched_settings_are_kept(editor: Editor) -> None:
    overrides = {
        "waits": [7.5, 90],
        "window": None,
        "retried": [500],
        "auto_disable": False,
        "breaker": {"failures": 3},
    }
    before = create(
        events=["z.*", "a.b"],
        headers=[{"name": "X-Key-Id", "value": "7", "secret": False}, BEARER],
        authentication={"oauth": OAUTH},
        rate_limit={"per_second": 1000, "burst": 2000.5},
        policy_overrides=overrides,
        identity_ids=[],
    )
    assert editor.save().revision == before.revision
    after = editor.save(timeout="9", header_2_name="X-Team", header_2_value="a")
    assert (after.policy_overrides, after.headers[:2]) == ({**overrides, "total_timeout": 9}, before.headers)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "field"),
    [
        ({"header_0_name": "Host", "header_0_value": "a"}, "header_0_name"),
        ({"header_0_name": "X-Team", "header_0_value": "grün"}, "header_0_value"),
        ({"header_0_name": "X-Team"}, "header_0_value"),
        ({"auth_method": "bearer"}, "bearer_token"),
        ({"auth_method": "basic", "basic_username": "shop"}, "basic_password"),
        ({"client_certificate": "<b>"}, "client_certificate"),
        ({"ca_certificates": "text"}, "ca_certificates"),
        ({"rate_limit": "0"}, "rate_limit"),
        ({"rate_limit": "1", "burst": "0"}, "burst"),
        ({"burst": "5"}, "rate_limit"),
        ({"retry_delays": "soon"}, "retry_delays"),
        ({"retry_delays": "1m, 99d"}, "retry_delays"),
        ({"timeout": "1h"}, "timeout"),
        ({"description": "a\x00"}, "description"),
    ],
)
def test_rejected_form_links_to_the_field_and_keeps_the_input(
    portal: Editor, values: dict[str, str], field: str
) -> None:
    response = portal.add(**values)
    assert summary_links(response) == [field]
    assert fields_of(response.text).items() >= values.items()
    assert ('class="wh-advanced" open' in response.text) == (field != "description")
    assert not Endpoint.objects.exists()


TYPED_SECRETS = {
    **dict.fromkeys(("basic_password", "bearer_token", "oauth_client_secret", "private_key"), "hush"),
    **dict.fromkeys(("header_0_value", "header_1_value", "header_3_value"), "hush"),
    "header_0_name": "X-Api-Key",
    "header_1_name": "X-Team",
    "header_1_hidden": "on",
    "header_2_name": "X-Token: hush",
    "url": "https://shop:hush@one.hooks.test/",
    "client_certificate": "-----BEGIN RSA PRIVATE KEY-----\nhush\n-----END RSA PRIVATE KEY-----",
    "description": "Order sync",
}


def test_rejected_form_omits_secrets_and_asks_for_them_again(editor: Editor) -> None:
    response = editor.add(**TYPED_SECRETS)
    assert "hush" not in response.text
    assert "Order sync" in response.text
    assert {"bearer_token", "header_0_value", "private_key"} <= set(summary_links(response))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "value", "displayed"),
    [
        ("hush", "", ""),
        ("Bearer hush", "", ""),
        ("Bearer hush", "a", ""),
        ("sk_live_hush", "", ""),
        ("4eC39hushLyjWDarjtT1", "X-Api-Key", ""),
        ("110201543hush:AAHdqTcv", "", ""),
        ("Authorization Bearer hush", "", "Authorization"),
        ("X-Api-Key=hush", "", "X-Api-Key"),
        ("X-Api-Key\thush", "a", "X-Api-Key"),
    ],
)
def test_secret_in_a_header_name_is_not_displayed(
    editor: Editor, client: Client, typed: str, value: str, displayed: str
) -> None:
    values = {"header_0_name": typed, "header_0_value": value}
    response = editor.add(**values, rate_limit="0")
    assert "hush" not in response.text
    assert fields_of(response.text).get("header_0_name", "") == displayed
    assert "header_0_name" in summary_links(response)
    if "header_0_name" not in response.context["form"].errors:
        assert "Header name</a>: Text that may be a secret was removed." in response.text
    client.post("/portal/add/", {**values, "description": "Order"})  # This session has expired.
    assert "Order" in str(dict(client.session))
    assert "hush" not in str(dict(client.session))


def test_rejected_form_keeps_header_names(editor: Editor) -> None:
    create(headers=[{"name": "k3y.v2", "value": "hush", "secret": True}])
    names = ["k3y.v2", "X-GitHub-Event", "api_key", "tenantId", "X-Amz-Content-SHA256", "Team"]
    values = {f"header_{row}_name": name for row, name in enumerate(names)}
    response = editor.edit(**values, **{f"header_{row}_value": "a" for row in range(1, 6)}, rate_limit="0")
    assert fields_of(response.text).items() >= values.items()


def test_expired_session_keeps_no_secrets(client: Client) -> None:
    framed = {"Sec-Fetch-Site": "same-origin", "Sec-Fetch-Dest": "iframe"}
    page = client.post("/portal/add/", TYPED_SECRETS, headers=framed).text
    client.post("/portal/add/", {**TYPED_SECRETS, "ca_certificates": "A" * 4000})
    for text in (page, str(dict(client.session))):
        assert "Order" in text
        assert "hush" not in text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"headers": [BEARER]}, "bearer_token"),
        ({"headers": [{"name": "Authorization", "value": "Token hush"}]}, "header_0_value"),
        ({"authentication": {"oauth": OAUTH}}, "oauth_client_secret"),
    ],
)
def test_new_host_asks_for_the_secret_again(editor: Editor, options: dict[str, Any], field: str) -> None:
    create(**options)
    editor.save(url=f"{URL}/v2")
    response = editor.edit(url=OTHER_URL)
    assert "Your changes were not saved" in response.text
    assert summary_links(response) == [field]
    assert editor.save(response, **{field: "new"}).url == OTHER_URL


def test_new_host_can_discard_secrets_that_have_no_field(portal: Editor, configure: Any) -> None:
    configure(PORTAL_OPTIONS=[])
    team = {"name": "X-Team", "value": "a"}
    before = create(headers=[BEARER, team], authentication={"oauth": OAUTH})
    assert portal.save(url=f"{URL}/v2", discard_credentials="on").headers == before.headers
    response = portal.edit(url=OTHER_URL)
    assert summary_links(response) == ["discard_credentials"]
    after = portal.save(response, discard_credentials="on")
    assert (after.url, after.headers, after.authentication) == (OTHER_URL, [team], None)


def test_pending_deliveries_follow_a_new_url_unless_the_customer_objects(portal: Editor) -> None:
    rows.delivery(create(), state="pending")
    assert summary_links(portal.edit(url=OTHER_URL, retarget_pending="")) == ["retarget_pending"]
    assert portal.save(url=OTHER_URL).url == OTHER_URL


def test_options_that_are_not_offered_cannot_be_submitted(portal: Editor, configure: Any) -> None:
    configure(PORTAL_OPTIONS=["bearer"])
    values = {
        "header_0_name": "X-A",
        "header_0_value": "b",
        "rate_limit": "9",
        "format": "raw",
        "policy": "quick",
        "signing": "v1a",
        "timeout": "9",
    }
    portal.add(**values, tenant_id="globex", max_in_flight="7")
    update_endpoint(rows.OPERATOR, Endpoint.objects.get(), {"headers": [{"name": "X-Key", "value": "hush"}]})
    assert "X-Key" not in portal.client.get(portal.url).text
    assert summary_links(portal.edit(auth_method="oauth")) == ["auth_method"]
    endpoint = portal.save(**values, auth_method="bearer", bearer_token="new")
    portal.client.post(f"/portal/{endpoint.public_id}/secret/", {"overlap": "0", "signing": "v1a"})
    assert [header["name"] for header in endpoint.headers] == ["Authorization", "X-Key"]
    assert (endpoint.rate_limit, endpoint.format, endpoint.policy, endpoint.policy_overrides) == (
        None,
        "envelope",
        "standard",
        {},
    )
    assert (endpoint.tenant_id, endpoint.max_in_flight, endpoint.secrets.get().scheme) == ("acme", 100, "v1")


def test_template_without_the_advanced_fields_keeps_their_values(portal: Editor) -> None:
    before = create(headers=[BEARER], rate_limit={"per_second": 5})
    portal.client.post(portal.url, {"url": URL, "description": "New", "events": "*", "seen": before.revision})
    after = Endpoint.objects.get()
    assert (after.description, after.headers, after.rate_limit) == ("New", before.headers, before.rate_limit)


def test_corrected_form_does_not_undo_a_concurrent_edit(editor: Editor) -> None:
    endpoint = create()
    page = editor.client.get(editor.url)
    update_endpoint(rows.OPERATOR, endpoint, {"headers": [BEARER]})
    editor.edit(editor.edit(page, timeout="soon"), timeout="9")
    assert len(Endpoint.objects.get().headers) == 1


@pytest.mark.slow
def test_every_advice_link_expands_its_field(editor: Editor, configure: Any) -> None:
    configure(DESTINATIONS=["memory"], AWS_PRINCIPAL_ARN="arn:aws:iam::111111111111:role/sender")
    create()
    names = {link.field for links in FIELD_LINKS.values() for link in links}
    for name in names - {"url", "" if editor.is_admin else "receipts"}:
        page = editor.client.get(editor.url, {"tab": "settings", "field": name}).text
        before, found, _ = page.partition(f'id="{name}"')
        assert found, name
        assert before.rpartition("<details")[2].startswith(" open"), name


def test_advice_links_only_to_offered_fields(portal: Editor, configure: Any) -> None:
    endpoint = create()
    delivery = rows.delivery(endpoint)
    attempt = rows.attempt(delivery, status="failed", error="status_4xx", http_status=401)
    for path in (f"/portal/tests/{attempt.public_id}/", f"/portal/deliveries/{delivery.public_id}/"):
        for options, expected in (
            (["headers", "basic"], ["headers", "auth_method"]),
            (["oauth"], ["auth_method"]),
            ([], []),
        ):
            configure(PORTAL_OPTIONS=options)
            banner = unescape(portal.client.get(path).text)
            assert "?field=" not in banner
            page = portal.client.get(re.search('href="([^"]*)">Causes and fixes', banner)[1]).text
            assert re.findall(r"\?field=(\w+)", page) == expected
            assert ("contact support" in page) == (not options)


def test_public_header_can_become_secret(editor: Editor) -> None:
    create(headers=[{"name": "X-Team", "value": "hush"}])
    assert editor.save(header_0_hidden="on").headers[0].keys() == {"name", "secret", "sealed"}


@pytest.mark.slow
def test_role_is_shown_with_its_trust_policy(editor: Editor, configure: Any) -> None:
    role, hosts = "arn:aws:iam::222222222222:role/events", {"*.amazonaws.com": ["127.0.0.1"]}
    configure(
        DESTINATIONS=["sqs"],
        STATIC_HOSTS=hosts,
        AWS_PRINCIPAL_ARN="arn:aws:iam::111111111111:role/sender",
    )
    url = "sqs://sqs.eu-west-1.amazonaws.com/222222222222/orders"
    assert summary_links(editor.add(url=url, role_arn="events")) == ["role_arn"]
    editor.add(url=url, role_arn=role)
    stored = editor.save().authentication
    assert stored["role_arn"] == role
    assert stored["external_id"] in editor.client.get(editor.url).text
    assert editor.save(role_arn="", username="AKIA", password="hush").authentication.keys() == {"login"}


def resolve_secret(reference: Any) -> str:
    return f"value-of-{reference.name}"


def test_secret_references(portal: Editor, receiver: Receiver, configure: Any) -> None:
    configure(SECRET_RESOLVER=f"{__name__}.resolve_secret")
    portal.add(url=receiver.url("acme"), auth_method="bearer", bearer_token="${vault://token}")
    assert sent_headers(receiver)["authorization"] == "Bearer value-of-token"
    assert fields_of(portal.client.get(portal.url).text)["auth_method"] == "bearer"
    rejected = portal.edit(auth_method="basic", basic_username="shop", basic_password="${vault://token}")
    assert list(rejected.context["form"].errors) == ["basic_password"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "path", "name"),
    [("hooks.slack.com", "services", "slack"), ("a.logic.azure.com", "workflows", "teams")],
)
def test_chat_url_selects_its_format_and_stays_secret(
    editor: Editor, configure: Any, host: str, path: str, name: str
) -> None:
    configure(STATIC_HOSTS={host: ["127.0.0.1"]})
    url = f"https://{host}/{path}/hush"
    rejected = editor.add(url=url, timeout="soon")
    assert summary_links(rejected) == ["url", "timeout"]
    assert "hush" not in rejected.text + editor.add(url=url).text + editor.client.get(editor.url).text
    before = Endpoint.objects.get()
    after = editor.save(editor.edit(timeout="soon"), timeout="9")
    assert (after.format, after.sealed_url) == (name, before.sealed_url)
