"""The Slack, Teams and Discord formats. The services' host names resolve to a receiver on loopback."""

import base64
import json
import logging
import re
from collections.abc import Callable
from typing import Any

import pytest
from django.apps import apps
from django.urls import reverse

from tests.conformance.consumer import Consumer
from tests.conformance.driving import delivery, let_due
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from webhooks_app import endpoints
from webhooks_app.actions.endpoints.secrets import ReencryptionResult, reencrypt_secrets
from webhooks_app.core.chat.urls import detect_chat_format
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint

from .chat_services import SERVICES, TOKEN, certificate, urls

__all__ = ["certificate", "urls"]

pytestmark = pytest.mark.django_db
Emit = Callable[..., str]
CHATS = ("slack", "discord", "teams")


def dump_database() -> str:
    rows = (
        row
        for model in apps.get_app_config("webhooks_app").get_models()
        for row in model.objects.values_list()
    )
    return repr([bytes(value) if isinstance(value, memoryview) else value for row in rows for value in row])


@pytest.mark.parametrize("name", CHATS)
def test_pasted_url_works_and_stays_secret(urls: Any, consumer: Consumer, emit: Emit, caplog: Any, name: str):
    caplog.set_level(logging.DEBUG)
    endpoint, _ = endpoints.create(f" {urls[name]}\n", ["*"], "acme", format=name)
    path = SERVICES[name][1] + ("&wait=true" if name == "discord" else "")
    consumer.answer(reply("404 Not Found", body=f"Cannot POST {SERVICES[name][1]}".encode()))
    emit({"customer": {"name": "Jürgen"}})
    for url in (endpoint.url, urls[name]):
        assert endpoints.update(endpoint, url=url).revision == endpoint.revision
    assert endpoints.test(endpoint).error == ""
    assert [request.line for request in consumer.requests] == [f"POST {path} HTTP/1.1"] * 2
    assert "customer.name: Jürgen" in consumer.requests[0].body.decode()
    assert TOKEN not in dump_database() + caplog.text
    with pytest.raises(InvalidRequest, match="is masked"):
        endpoints.create(endpoint.url, ["*"], platform=True)


def test_workflow_url_needs_an_explicit_format(urls: Any, caplog: Any):
    assert endpoints.create(urls["workflow"], ["*"], platform=True, format="teams").endpoint.rate_limit
    assert TOKEN not in dump_database()
    assert endpoints.create(urls["workflow"], ["*"], platform=True).endpoint.format == "envelope"
    assert 'set the format to "teams"' in caplog.text


def test_switching_to_chat_covers_earlier_deliveries(consumer: Consumer, emit: Emit, clock: Clock):
    endpoint, _ = endpoints.create(f"{consumer.url}/{TOKEN}", ["*"], platform=True)
    consumer.answer(reply("500 Error"))
    emit()
    endpoints.update(endpoint, format="slack")
    let_due(clock)
    assert "blocks" in json.loads(consumer.requests[1].body)
    endpoints.update(endpoint, format="raw")
    assert TOKEN not in dump_database()


def test_new_url_changes_the_service(urls: Any, consumer: Consumer):
    endpoint, _ = endpoints.create(urls["slack"], ["*"], platform=True, format="slack")
    assert endpoints.update(endpoint, url=urls["discord"]).format == "discord"
    assert TOKEN not in dump_database()
    assert endpoints.update(endpoint, url=consumer.url, format="raw").url == consumer.url
    endpoints.test(endpoint)
    assert consumer.requests[0].line == "POST /in HTTP/1.1"


def test_url_survives_a_new_master_key(urls: Any, product: Any, settings: Any):
    endpoint, _ = endpoints.create(urls["slack"], ["*"], platform=True, format="slack")
    key = base64.b64encode(bytes(range(100, 132))).decode()
    product(MASTER_KEYS=[key, *settings.WEBHOOKS["MASTER_KEYS"]])
    assert reencrypt_secrets().remaining == 0
    product(MASTER_KEYS=[key])
    assert endpoints.test(endpoint).error == ""


@pytest.mark.parametrize("proof", ["challenge", "handshake"])
def test_only_chat_hosts_skip_the_url_proof(urls: Any, product: Any, consumer: Consumer, proof: str):
    product(URL_PROOF=proof, SITE_URL="https://www.example.com")
    for url, is_verified in ((urls["slack"], True), (consumer.url, False)):
        endpoint, _ = endpoints.create(url, ["*"], platform=True, format="slack")
        endpoints.test(endpoint)
        assert endpoints.get(endpoint).state.enabled is is_verified


@pytest.mark.parametrize(
    "text",
    ["<!channel> <at>a</at> ```` @everyone {{{DATE(a)}}", "😊" * 600, "&<`" * 300, ""],
    ids=["markup", "emoji", "escapes", "empty"],
)
def test_markup_and_size_limits(consumer: Consumer, emit: Emit, text: str):
    for name in CHATS:
        endpoints.create(f"{consumer.url}/{name}", ["*"], platform=True, format=name)
    emit({f"{text[:40]}{index}": text for index in range(70 if text else 0)})
    discord, slack, teams = (each.body for each in sorted(consumer.requests, key=lambda each: each.line))
    message = json.loads(discord)
    assert len(message["content"].encode("utf-16-le")) <= 2 * 2000
    assert (message["content"].count("``"), message["allowed_mentions"]) == (2, {"parse": []})
    section = json.loads(slack)["blocks"][1]["text"]
    assert 2 < len(section["text"].encode("utf-16-le")) <= 2 * 3000
    assert (section["type"], section["text"].endswith("…"), b"<" in slack) == (
        "plain_text",
        bool(text),
        False,
    )
    assert len(teams) < 28_000
    assert not re.search(rb'<at>|\{\{DATE|"TextBlock"', teams)


@pytest.mark.parametrize(
    "url",
    ["https://hooks.slack.com.example.com/services/a", "https://example.com/hooks.slack.com/services/a"],
)
def test_similar_url_is_not_detected(url: str):
    assert detect_chat_format(url) is None


def test_pages_and_exports_hide_the_url(
    urls: Any, product: Any, emit: Emit, client: Any, django_user_model: Any
):
    product(ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of")
    client.force_login(django_user_model.objects.create_superuser("admin@acme"))
    endpoint, _ = endpoints.create(urls["slack"], ["*"], "acme", format="slack")
    emit()
    for name, *arguments in (
        ("admin:webhooks_app_endpoint_change", endpoint.pk),
        ("webhooks_portal:settings", endpoint.public_id),
        ("webhooks_portal:export", "attempts", "csv"),
        ("webhooks_portal:delivery", delivery().public_id),
    ):
        response = client.get(reverse(name, args=arguments), follow=True)
        text = response.getvalue().decode()
        assert (response.status_code, TOKEN in text) == (200, False)
    assert "curl " in text


@pytest.mark.parametrize(
    ("options", "formats"),
    [
        ({}, ["slack", "discord"]),
        ({"format": "raw"}, ["raw", "raw"]),
        ({"format": "envelope"}, ["envelope", "discord"]),
    ],
)
def test_url_is_encrypted_with_every_format(
    urls: Any, consumer: Consumer, emit: Emit, options: Any, formats: list[str]
):
    created, _ = endpoints.create(urls["slack"], ["*"], "acme", **options)
    assert created.rate_limit == (None if options else {"per_second": 1, "burst": 4})
    emit()
    assert TOKEN not in dump_database()
    updated = endpoints.update(created, url=urls["discord"])
    emit()
    assert TOKEN not in dump_database()
    assert [created.format, updated.format] == formats
    assert [TOKEN in request.line for request in consumer.requests] == [True, True]


def test_reseal_encrypts_a_url_that_is_stored_in_clear(urls: Any, consumer: Consumer, emit: Emit):
    endpoints.create(urls["slack"], ["*"], "acme", format="raw")
    Endpoint.objects.update(url=urls["slack"], sealed_url=None)
    emit()
    assert dump_database().count(TOKEN) == 2
    assert reencrypt_secrets() == ReencryptionResult(done=1, remaining=0, failed=0)
    emit()
    assert TOKEN not in dump_database()
    assert [TOKEN in request.line for request in consumer.requests] == [True, True]
