"""Every interface stores, rejects and warns about the same endpoint fields in the same way."""

import base64
import csv
import io
import json
import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import pytest
from django.contrib import messages
from django.contrib.auth.models import User
from django.db import transaction
from django.test import Client
from django.urls import resolve, reverse
from django.utils.html import escape

from tests.support.api.client import Api
from tests.support.commands import run
from tests.support.pages.admin import fields_of, settings_url
from webhooks_app import endpoints, event_type
from webhooks_app.actions.access.actor import PERMISSIONS, Actor, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.endpoints.declarations import CREATION_FIELDS, FIELDS
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.api.serializers.webhook_responses import Webhook
from webhooks_app.destinations.encryption import decrypt_secret
from webhooks_app.exceptions import ActionError
from webhooks_app.models import Endpoint, Job

pytestmark = [pytest.mark.django_db, pytest.mark.once]

OPERATOR = operator("command", "tests")
SERIALIZER = Webhook()  # Building its fields is slow.
SECRET, OTHER_SECRET, TEXT_SECRET = (
    "whsec_" + base64.b64encode(raw).decode() for raw in (b"\x80" * 32, b"\x81" * 32, b"a" * 32)
)
# The importer's default format is `raw`, and it requires a secret.
BASE = {
    "url": "https://a.hooks.test/in",
    "events": ["order.paid"],
    "tenant_id": "acme",
    "secret": SECRET,
    "format": "envelope",
    "external_id": "1",
}
SIBLING = {**BASE, "url": "https://sibling.hooks.test/in", "external_id": "sibling"}
DISCORD = "https://discord.com/api/webhooks/1/" + "t" * 40
OAUTH = {"token_url": "https://a.hooks.test/token", "client_id": "id", "client_secret": "hush"}
VALID, WARNED, INVALID = "valid", "warned", "invalid"
# The first key is the field that the case is about.
CASES = [
    (VALID, {"url": "\ufeff https://b.hooks.test/in?a=1\xa0"}),
    (VALID, {"url": DISCORD, "format": "discord"}),
    (WARNED, {"url": DISCORD, "format": "teams"}),
    (WARNED, {"url": SIBLING["url"]}),
    (INVALID, {"url": "ftp://b.hooks.test/in"}),
    (VALID, {"tenant_id": "0042"}),
    (WARNED, {"tenant_id": "ACME"}),
    (INVALID, {"tenant_id": "t" * 129}),
    (VALID, {"partner_id": "umbrella", "tenant_id": None}),
    (INVALID, {"partner_id": "umbrella"}),
    (VALID, {"environment": "live"}),
    (INVALID, {"environment": "staging"}),
    (VALID, {"events": ["order.*\u200b"]}),
    (WARNED, {"events": ["order.payed"]}),
    (INVALID, {"events": ["order..paid"]}),
    (VALID, {"identity_ids": ["7", "Noë"]}),
    (INVALID, {"identity_ids": ["i" * 129]}),
    (VALID, {"channels": [" eu", "north america", "eu"]}),
    (INVALID, {"channels": [f"c{number}" for number in range(11)]}),
    (VALID, {"filter": {"data.total": {"$gte": 100}}}),
    (WARNED, {"filter": {"type": "order.*"}}),
    (INVALID, {"filter": {"total": 1}}),
    (VALID, {"description": "Café, <b>注文</b>\t\U0001f469\u200d\U0001f527\n№ 2"}),
    (INVALID, {"description": "a\0b"}),
    (VALID, {"external_id": " 0042\u200e"}),
    (INVALID, {"external_id": "sibling" * 40}),
    (VALID, {"metadata": {"team": "a=b", "empty": ""}}),
    (INVALID, {"metadata": {"team": "m" * 4_096}}),
    (VALID, {"method": "PUT"}),
    (INVALID, {"method": "GET"}),
    (VALID, {"policy": "exponential"}),
    (INVALID, {"policy": "slow"}),
    (VALID, {"policy_overrides": {"waits": [60, 120]}}),
    (INVALID, {"policy_overrides": {"waits": [1, 60]}}),
    (INVALID, {"policy_overrides": {"waits": [-1]}}),
    (VALID, {"ordering": "fifo", "max_in_flight": 1}),
    (INVALID, {"ordering": "fifo", "max_in_flight": 2}),
    (VALID, {"max_in_flight": 7}),
    (INVALID, {"max_in_flight": 1.5}),
    (VALID, {"min_in_flight": 30}),
    (INVALID, {"min_in_flight": 0}),
    (INVALID, {"min_in_flight": 8, "max_in_flight": 7}),
    (VALID, {"rate_limit": {"per_second": 0.5}}),
    (INVALID, {"rate_limit": {"per_second": 0}}),
    (VALID, {"debounce": {"quiet_seconds": 30}}),
    (VALID, {"debounce": {"quiet_seconds": 30, "max_seconds": 60}}),
    (INVALID, {"debounce": {"quiet_seconds": 0}}),
    (INVALID, {"debounce": {"quiet_seconds": 30, "max_seconds": 29}}),
    (VALID, {"batch": {"max_events": 100}}),
    (VALID, {"batch": {"max_events": 1_000, "max_seconds": 0}, "format": "cloudevents"}),
    (INVALID, {"batch": {"max_events": 1_001}}),
    (INVALID, {"batch": {"max_events": 100, "max_seconds": 301}}),
    (INVALID, {"batch": {"max_events": 100}, "format": "raw"}),
    (VALID, {"expires_at": "2099-01-01T12:00:00+02:00"}),
    (INVALID, {"expires_at": "2001-01-01T00:00:00+00:00"}),
    (VALID, {"receipts": True}),
    (INVALID, {"receipts": True, "signing": ["v1a"], "secret": None}),
    (VALID, {"format": "cloudevents"}),
    (INVALID, {"format": "xml"}),
    (VALID, {"api_version": "latest"}),
    (INVALID, {"api_version": "1999-01-01"}),
    (VALID, {"event_versions": {"order.paid": 1}}),
    (INVALID, {"event_versions": {"order.paid": 3}}),
    (VALID, {"source": " /orders", "format": "cloudevents"}),
    (INVALID, {"source": "two words"}),
    (VALID, {"payload_mode": "snapshot", "fields": ["total"]}),
    (INVALID, {"payload_mode": "full"}),
    (VALID, {"fields": ["total", " id", "total"], "payload_mode": "snapshot"}),
    (INVALID, {"fields": ["a..b"]}),
    (VALID, {"acknowledged_fields": ["user.created:email"], "payload_mode": "fat"}),
    (INVALID, {"acknowledged_fields": ["user.created:name"]}),
    (VALID, {"headers": [{"name": "X-Team ", "value": " a, b"}]}),
    (INVALID, {"headers": [{"name": "Cookie", "value": "a"}]}),
    (VALID, {"authentication": {"oauth": OAUTH}}),
    (INVALID, {"authentication": {"oauth": {**OAUTH, "token_url": "ftp://a.hooks.test/"}}}),
    (VALID, {"dead_letter_to": "the sibling's ID"}),
    (INVALID, {"dead_letter_to": "whk_unknown"}),
    (VALID, {"enabled": False}),
    (INVALID, {"enabled": False, "earliest": True}),
    (VALID, {"secret": f" {OTHER_SECRET}\n"}),
    (WARNED, {"secret": TEXT_SECRET}),
    (INVALID, {"secret": "whsec_short"}),
    (VALID, {"existing_secrets": [SECRET, OTHER_SECRET], "secret": None}),
    (INVALID, {"existing_secrets": ["whsec_short"], "secret": None}),
    (VALID, {"signing": ["v1", "sha256"]}),
    (INVALID, {"signing": ["md5"]}),
    (VALID, {"earliest": True}),
    (INVALID, {"earliest": True, "enabled": False}),
    (VALID, {"retarget_pending": True, "url": "https://b.hooks.test/in"}),
    (INVALID, {"retarget_pending": True, "url": "https://"}),
]
Values = dict[str, Any]
# The warnings, or None if the input was rejected.
Warnings = Sequence[str] | None


class Callers(NamedTuple):
    api: Api
    browser: Client
    caplog: pytest.LogCaptureFixture
    path: Any


def use_python(callers: Callers, values: Values, endpoint: Endpoint | None) -> Warnings:
    names = {"events": "event_types", "tenant_id": "tenant", "partner_id": "partner"}
    arguments = {names.get(name, name): value for name, value in values.items()}
    if "expires_at" in values:
        arguments["expires_at"] = datetime.fromisoformat(values["expires_at"])
    callers.caplog.clear()
    try:
        endpoints.update(endpoint, **arguments) if endpoint else endpoints.create(**arguments)
    except ActionError:
        return None
    return [message.partition(": ")[2] for message in callers.caplog.messages]


def use_rest(callers: Callers, values: Values, endpoint: Endpoint | None) -> Warnings:
    body = dict(values)
    if body.pop("earliest", False):
        body["from"] = "earliest"
    if endpoint:
        response = callers.api.patch(f"/webhooks/{endpoint.public_id}", body)
    else:
        response = callers.api.post("/webhooks", body)
    return None if response.status_code == 400 else response.json()["warnings"]


def type_into_form(name: str, value: Any) -> Values:
    """Return what a user enters in the admin or the portal."""
    match name:
        case "events":
            return {"events": [], "events_typed": ", ".join(value)}
        case "identity_ids" | "channels" | "fields" | "acknowledged_fields":
            return {name: "\r\n".join(value)}
        case "metadata":
            return {name: "\r\n".join(f"{key}={text}" for key, text in value.items())}
        case "policy_overrides":
            return {"retry_delays": ", ".join(f"{wait}s" for wait in value["waits"])}
        case "debounce":
            return {"debounce": value["quiet_seconds"], "debounce_max": value.get("max_seconds", "")}
        case "batch":
            return {"batch": value["max_events"], "batch_seconds": value.get("max_seconds", "")}
        case "headers":
            return {f"header_0_{key}": text for key, text in value[0].items()}
        case "authentication":
            return {"auth_method": "oauth"} | {f"oauth_{key}": text for key, text in value["oauth"].items()}
    if isinstance(value, dict):
        return {name: value["per_second"] if name == "rate_limit" else json.dumps(value)}
    return {name: ("on" if value else "") if isinstance(value, bool) else value}


# The values in each form before the user changes them. Every case starts with the same rows.
UNCHANGED_FORMS: dict[str, Values] = {}


def submit(browser: Client, url: str, values: Values) -> Any:
    form_name = resolve(url.partition("?")[0]).view_name
    if form_name not in UNCHANGED_FORMS:
        UNCHANGED_FORMS[form_name] = fields_of(browser.get(url).content.decode())
    data = dict(UNCHANGED_FORMS[form_name])
    for name, value in values.items():
        data |= type_into_form(name, value)
    return browser.post(url, data)


def use_admin(callers: Callers, values: Values, endpoint: Endpoint | None) -> Warnings:
    url = settings_url(endpoint.pk) if endpoint else reverse("admin:webhooks_app_endpoint_add")
    response = submit(callers.browser, url, values)
    if response.status_code == 200 and "form" in response.context:
        assert response.context["form"].errors
        return None
    shown = messages.get_messages(response.wsgi_request)
    return [message.message for message in shown if message.level == messages.WARNING]


def use_portal(callers: Callers, values: Values, endpoint: Endpoint | None) -> Warnings:
    url = reverse("webhooks_portal:settings", args=[endpoint.public_id]) if endpoint else None
    response = submit(callers.browser, url or reverse("webhooks_portal:add"), values)
    if response.status_code == 302:
        response = callers.browser.get(response.url)
    elif "form" in response.context:
        assert response.context["form"].errors
        return None
    warnings = response.context["advice" if endpoint else "warnings"]
    assert all(escape(warning) in response.content.decode() for warning in warnings)
    return warnings


def run_import(callers: Callers, source: str, content: str) -> Warnings:
    callers.path.write_text(content, "utf-8", newline="")
    result = run("webhooks_import", source, str(callers.path), "--generate-secrets")
    assert "Not imported: " in result.out, result
    return None if result.code else re.findall(r"^Warning for \w+ \d: (.*)", result.out, re.MULTILINE)


def use_json_file(callers: Callers, values: Values, _: None) -> Warnings:
    return run_import(callers, "json", json.dumps([values]))


def use_csv_file(callers: Callers, values: Values, _: None) -> Warnings:
    output = io.StringIO()
    csv.writer(output).writerows([values, values.values()])
    return run_import(callers, "csv", output.getvalue())


IN_PORTAL = {
    *("url", "description", "events", "channels", "filter", "headers", "authentication", "rate_limit"),
    *(
        "format",
        "method",
        "api_version",
        "policy",
        "policy_overrides",
        "secret",
        "signing",
        "retarget_pending",
    ),
}
# Each interface, with the fields that it offers.
INTERFACES: dict[Callable[..., Warnings], set[str]] = {
    use_python: set(FIELDS),
    use_rest: FIELDS.keys() - {"existing_secrets"},
    use_admin: FIELDS.keys() - {"existing_secrets", "earliest", "event_versions"},
    use_portal: IN_PORTAL,
    use_json_file: CREATION_FIELDS.keys() - {"pull"},
    use_csv_file: CREATION_FIELDS.keys() - {"pull"},
}


def resolve_actor(request: Any) -> Actor | None:
    is_portal = request.resolver_match.app_name == "webhooks_portal"
    return Actor("user", "1", "tenant", "acme", permissions={"webhooks:manage"}) if is_portal else None


@pytest.fixture
def callers(settings: Any, caplog: Any, tmp_path: Any) -> Callers:
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "STATIC_HOSTS": {"*.hooks.test": ["127.0.0.1"], "discord.com": ["127.0.0.1"]},
        "ALLOW_NETWORKS": ["127.0.0.0/8"],
        "ACTOR_RESOLVER": f"{__name__}.resolve_actor",
        "QUEUE": "poll",
        "POLICY_BOUNDS": {},
        "PAYLOAD_CONVERTER": "tests.support.renamed_fields.convert",
    }
    event_type("order.paid", version=2, previous_schemas={1: {"type": "object"}})
    event_type("user.created", personal=["email"])
    browser = Client()
    browser.force_login(User.objects.create(username="admin", is_staff=True, is_superuser=True))
    key = create_api_key(
        OPERATOR, scope="platform", scope_id=None, permissions=PERMISSIONS, environment="live"
    )
    return Callers(Api(key.key), browser, caplog, tmp_path / "endpoints")


def read_stored() -> Values:
    """Return the newest endpoint's fields and secrets."""
    endpoint = Endpoint.objects.latest("pk")
    stored = {name: value for name, value in SERIALIZER.to_representation(endpoint).items() if name in FIELDS}
    secrets = [
        decrypt_secret(endpoint.public_id, key.version, key.sealed)
        for key in endpoint.secrets.order_by("version")
    ]
    return stored | {"secrets": secrets, "jobs": Job.objects.count()}


def list_actions(case: Values) -> list[str]:
    can_update = not any(FIELDS[name].update_error for name in case)
    return ["create"] * (case.keys() <= CREATION_FIELDS.keys()) + ["update"] * can_update


@pytest.mark.slow
@pytest.mark.parametrize(
    ("action", "expected", "case"),
    [
        pytest.param(action, expected, case, id=f"{action} {next(iter(case))} {expected}")
        for expected, case in CASES
        for action in list_actions(case)
    ],
)
def test_interfaces_agree(callers: Callers, action: str, expected: str, case: Values):
    sibling = register_endpoint(OPERATOR, SIBLING).endpoint
    if case.get("dead_letter_to") == "the sibling's ID":
        case = {"dead_letter_to": sibling.public_id}
    endpoint = register_endpoint(OPERATOR, BASE).endpoint if action == "update" else None
    values = {name: value for name, value in (case if endpoint else BASE | case).items() if value is not None}
    before = read_stored()
    results = {}
    for use, offered in INTERFACES.items():
        if case.keys() <= offered and not (endpoint and use in (use_json_file, use_csv_file)):
            with transaction.atomic():
                warnings = use(callers, values, endpoint)
                stored = read_stored()
                assert (stored == before) == (expected == INVALID), use.__name__
                if "external_id" not in case:  # The portal has no field for it, but the importer requires it.
                    del stored["external_id"]
                results[use.__name__] = None if warnings is None else (stored, list(warnings))
                transaction.set_rollback(True)
    reference = results["use_python"]
    assert (INVALID if reference is None else WARNED if reference[1] else VALID) == expected
    for name, result in results.items():
        assert result == reference, name


def test_every_field_has_cases():
    names = FIELDS.keys() - {"pull"}  # It replaces `url`. See the modules named `test_pull`.
    covered = {(next(iter(case)), expected) for expected, case in CASES}
    assert covered >= {(name, expected) for name in names for expected in (VALID, INVALID)}
