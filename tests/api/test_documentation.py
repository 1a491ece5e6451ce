"""The OpenAPI document and the HTML reference generated from it."""

import copy
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

import pytest
from django.contrib.staticfiles import finders
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import Client, override_settings
from django.urls import include, path
from drf_spectacular.drainage import GENERATOR_STATS
from jsonschema import Draft202012Validator
from openapi_pydantic.v3.v3_1 import OpenAPI
from openapi_spec_validator import validate

from tests.support.api import rows
from tests.support.api.client import ROOT
from tests.support.api.every import operations as described
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import event_type
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.python_caller import SYSTEM_ACTOR
from webhooks_app.api import schema
from webhooks_app.api.errors import ERROR_CATALOG
from webhooks_app.api.views import docs
from webhooks_app.core.events import envelope
from webhooks_app.core.matching.subscriptions import OPERATIONAL_TYPES as OPERATIONAL
from webhooks_app.core.signing.keys import Ed25519, Secret
from webhooks_app.pages.event_schemas import build_webhooks_section

OPERATIONAL_TYPES = [
    f"webhook.{name}"
    for name in ("test", "verify", "ping", "disabled", "warning", "recovered", "attempt_exhausted")
]
RECEIVERS = ["createReceipt", "getJwks", "getPublicKeys"]
REPOSITORY = Path(__file__).resolve().parents[2]
urlpatterns = [path("", include("webhooks_app.urls"))]


class TwoPlaces:
    """A URLconf that mounts the API twice."""

    urlpatterns = [path(f"{url_path}/", include("webhooks_app.urls")) for url_path in ("one", "two b")]


@pytest.fixture
def document() -> Any:
    return Client().get(f"{ROOT}/openapi.json").json()


def operations(document: Any) -> list[Any]:
    return [operation for methods in document["paths"].values() for operation in methods.values()]


@pytest.mark.slow
def test_document_is_valid_openapi_3_1(document: Any) -> None:
    assert document["openapi"] == "3.1.0"
    validate(document)


@pytest.mark.slow
def test_document_passes_openapi_pydantic(document: Any) -> None:
    """This validator models the specification's text, while the other uses its JSON Schema."""
    read = OpenAPI.model_validate(document)
    assert set(read.paths or {}) == set(document["paths"])
    assert set(read.webhooks or {}) == set(document["webhooks"])
    for schema_ in document["components"]["schemas"].values():
        Draft202012Validator.check_schema(schema_)
    broken = copy.deepcopy(document)
    del broken["paths"]["/v1/events"]["get"]["responses"]["200"]["description"]
    with pytest.raises(ValueError, match="description"):
        OpenAPI.model_validate(broken)


def test_every_reference_resolves(document: Any) -> None:
    used = set(re.findall(r'"\$ref": "#/components/schemas/([^"]+)"', json.dumps(document)))
    assert used <= set(document["components"]["schemas"])


def contents(operation: Any) -> Iterator[tuple[str, Any]]:
    """Yield the description of each request body and successful response."""
    for kind, media in operation.get("requestBody", {}).get("content", {}).items():
        yield f"request {kind}", media
    for status, response in operation["responses"].items():
        if status[0] == "2":
            for media in response.get("content", {}).values():
                yield status, media


def test_examples_match_their_schemas(document: Any) -> None:
    hooks = [each["post"] for each in document["webhooks"].values()]
    for operation in operations(document) + hooks:
        for where, media in contents(operation):
            fits = Draft202012Validator(
                {**media["schema"], "components": document["components"]},
                format_checker=Draft202012Validator.FORMAT_CHECKER,
            )
            assert fits.is_valid(media["example"]), (operation.get("operationId"), where, media["example"])


@pytest.mark.parametrize("text", [Secret(bytes(75)).text, Ed25519(bytes(32)).text, "our-old-shared-secret"])
def test_schema_allows_every_type_of_secret(text: str, document: Any) -> None:
    for component in ("WebhookCreate", "RotateSecret"):
        field = document["components"]["schemas"][component]["properties"]["secret"]
        assert Draft202012Validator(field).is_valid(text)


@pytest.mark.parametrize(
    ("key", "taken"),
    [("k", True), ("a b", True), ("", False), (" a", False), ("é", False), ("x" * 256, False)],
)
def test_idempotency_key_pattern(key: str, taken: bool, document: Any) -> None:
    documented = document["paths"]["/v1/events"]["post"]["parameters"]
    (header,) = (each["schema"] for each in documented if each["name"] == "Idempotency-Key")
    assert Draft202012Validator(header).is_valid(key) is taken


def test_operational_events_have_data_schemas() -> None:
    hooks = build_webhooks_section(())
    assert (
        {f"webhook.{name}" for name in ("disabled", "warning", "recovered", "attempt_exhausted")}
        == set(OPERATIONAL)
        <= set(hooks)
    )
    media = hooks["webhook.warning"]["post"]["requestBody"]["content"]["application/json"]
    data = media["schema"]["properties"]["data"]
    assert data["required"] == ["webhook_id", "reason"]
    assert set(media["example"]["data"]) == set(data["properties"])


@pytest.mark.slow
def test_project_events_appear_in_webhooks_section() -> None:
    assert list(Client().get(f"{ROOT}/openapi.json").json()["webhooks"]) == OPERATIONAL_TYPES
    event_type("order.paid", description="The customer has paid.", example={"order_id": 7})
    event_type("order.sent")
    document = Client().get(f"{ROOT}/openapi.json").json()
    validate(document)
    assert list(document["webhooks"]) == ["order.paid", "order.sent", *OPERATIONAL_TYPES]
    documented = document["webhooks"]["order.paid"]["post"]
    assert (documented["summary"], documented["description"]) == ("order.paid", "The customer has paid.")
    media = documented["requestBody"]["content"]["application/json"]
    assert media["schema"]["properties"]["type"] == {"const": "order.paid"}
    assert media["example"]["data"] == {"order_id": 7}


def test_webhook_schema_matches_sent_envelope(monkeypatch: pytest.MonkeyPatch) -> None:
    media = build_webhooks_section(())["webhook.test"]["post"]["requestBody"]["content"]["application/json"]
    example = media["example"]
    given = {**example, "occurred_at": rows.NOW, "data": {"message": "hello"}}
    del given["sequence"]
    sent = b"1".join(envelope.build_parts(**given, max_bytes=10_000))
    assert list(json.loads(sent)) == list(example) == media["schema"]["required"]


def test_generation_emits_no_warnings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema, "_document_cache", [])
    schema.document()
    assert not GENERATOR_STATS


def test_each_operation_appears_once(document: Any) -> None:
    declared = [each.id for _, _, each in described()] + RECEIVERS
    assert sorted(each["operationId"] for each in operations(document)) == sorted(declared)
    assert len(set(declared)) == len(declared) >= 14


def test_every_operation_is_fully_documented(document: Any) -> None:
    tags = {tag["name"] for tag in document["tags"]}
    for operation in operations(document):
        assert set(operation["tags"]) <= tags
        assert operation["summary"]
        if operation["operationId"] in RECEIVERS:
            assert "security" not in operation
        else:
            assert operation["security"] == [{"apiKey": []}, {"staffSession": []}]
            assert {"400", "401", "403", "500", "503"} <= set(operation["responses"])
        assert all("Request-Id" in response["headers"] for response in operation["responses"].values())
        assert {"411", "413", "415"} <= set(operation["responses"]) or "requestBody" not in operation


def test_only_two_responses_contain_secrets(document: Any) -> None:
    schemas = document["components"]["schemas"]
    showing = {name for name, each in schemas.items() if "secret" in each.get("properties", {})}
    requests = {"WebhookCreate", "WebhookUpdateOrCreate", "RotateSecret", "HeaderInput", "HeaderShown"}
    assert showing - requests == {"WebhookCreated", "WebhookRotated"}


def test_document_has_no_generator_artifacts(document: Any) -> None:
    assert "x-spec" not in str(document)


def test_server_url_is_the_mount_path(document: Any) -> None:
    assert document["servers"] == [{"url": "/webhooks"}]
    with override_settings(ROOT_URLCONF=__name__):
        at_root = Client().get("/v1/openapi.json").json()
        assert Client().get("/v1/nope").json()["type"] == "/v1/docs/#route_not_found"
    assert "servers" not in at_root
    assert at_root["paths"] == document["paths"]


PAGES = ("openapi.json", "docs/", "docs/redoc.js", "docs/customers/", "docs/customers/openapi.json")


@pytest.mark.parametrize("page", PAGES)
def test_documentation_is_public_and_cacheable(page: str) -> None:
    first = Client().get(f"{ROOT}/{page}")
    assert (first.status_code, first["Cache-Control"]) == (200, "public, max-age=300")
    again = Client().get(f"{ROOT}/{page}", HTTP_IF_NONE_MATCH=first["ETag"])
    assert (again.status_code, again.content, again["ETag"]) == (304, b"", first["ETag"])
    assert first["Request-Id"] != again["Request-Id"]


def test_requests_cannot_force_rerendering(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rendering takes 50 ms, and some servers let a request header set the mount path."""
    page = "openapi.json"
    docs._render_mounted_openapi.cache_clear()  # The first request must fill both caches.
    first = Client().get(f"{ROOT}/{page}").content
    monkeypatch.setattr(docs, "_document", None)
    assert Client().get(f"{ROOT}/{page}", {"x": "1"}, HTTP_ACCEPT="x/y").content == first
    elsewhere = Client().get(f"{ROOT}/{page}", SCRIPT_NAME="/else<where>").content.decode()
    assert "/else%3Cwhere%3E/webhooks" in elsewhere


@override_settings(ROOT_URLCONF=TwoPlaces)
def test_each_mount_path_has_its_own_links() -> None:
    for url_path in ("one", "two%20b", "one"):
        assert Client().get(f"/{url_path}/v1/openapi.json").json()["servers"] == [{"url": f"/{url_path}"}]
        page = Client().get(f"/{url_path}/v1/docs/").content.decode()
        links = re.findall('(?:href|src)="(?!data:)(.*?)"', page)
        assert [Client().get(urljoin(f"/{url_path}/v1/docs/", each)).status_code for each in links] == [
            200
        ] * 3


def test_stylesheet_loads_no_external_resources() -> None:
    sheet = finders.find("webhooks_app/docs.css")
    assert sheet
    text = Path(sheet).read_text()
    assert "url(" not in text
    assert "@import" not in text


def test_document_describes_every_error_code(document: Any) -> None:
    [errors] = [tag for tag in document["tags"] if tag["name"] == "Errors"]
    assert re.findall('id="(.*?)"', errors["description"]) == list(ERROR_CATALOG)


@pytest.mark.skipif(not shutil.which("curl"), reason="not run: the curl examples (package curl)")
def test_curl_examples_run(document: Any, live_server: Any) -> None:
    commands = {each["operationId"]: each["x-codeSamples"][0]["source"] for each in operations(document)}
    key = create_api_key(SYSTEM_ACTOR, scope="platform", permissions=["webhooks:manage", "events:write"]).key
    variables = {"PATH": os.environ["PATH"], "API_URL": f"{live_server.url}/webhooks", "API_KEY": key}

    def run(name: str, **more: str) -> Any:
        return json.loads(subprocess.check_output(["sh", "-c", commands[name]], env=variables | more))

    assert run("createEvent")["id"].startswith("evt_")
    endpoint_id = EndpointFactory().public_id
    assert run("pauseWebhook", ID=endpoint_id)["id"] == endpoint_id
    assert [each["id"] for each in run("listWebhooks")["data"]] == [endpoint_id]


def test_post_is_rejected_before_reading_uploads() -> None:
    """Django's CSRF check would write them to the disk."""
    for url_path in ("/docs", "/docs/", "/openapi.json", "/anything", "/events"):
        client = Client(enforce_csrf_checks=True)
        client.cookies["csrftoken"] = "a" * 32
        sent = client.post(ROOT + url_path, {"file": SimpleUploadedFile("x", b"x")})
        assert sent.status_code in {401, 404, 405}
        assert not sent.wsgi_request._read_started


def test_missing_trailing_slash_redirects() -> None:
    response = Client().get(f"{ROOT}/docs")
    assert (response.status_code, response["Location"]) == (302, f"{ROOT}/docs/")


HOST = """
import json, logging, sys
logging.disable()
from django.conf import settings
settings.configure(
    SECRET_KEY="x", ALLOWED_HOSTS=["*"], ROOT_URLCONF="tests.api.test_documentation", USE_TZ=True,
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "webhooks_app"],
    DATABASES={
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True},
    },
    STATIC_URL="/static/", DEFAULT_AUTO_FIELD="django.db.models.AutoField", WEBHOOKS={},
    REST_FRAMEWORK={
        "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.BrowsableAPIRenderer"],
        "DEFAULT_PARSER_CLASSES": ["rest_framework.parsers.FormParser"],
        "DEFAULT_AUTHENTICATION_CLASSES": ["rest_framework.authentication.BasicAuthentication"],
        "DEFAULT_PERMISSION_CLASSES": ["rest_framework.permissions.IsAdminUser"],
        "DEFAULT_THROTTLE_CLASSES": ["rest_framework.throttling.AnonRateThrottle"],
        "DEFAULT_THROTTLE_RATES": {"anon": "1/day"},
        "DEFAULT_VERSIONING_CLASS": "rest_framework.versioning.AcceptHeaderVersioning",
        "EXCEPTION_HANDLER": "nowhere.handle", "NON_FIELD_ERRORS_KEY": "oops", "DATETIME_FORMAT": "%s",
        "UNICODE_JSON": False, "COMPACT_JSON": False,
        "DEFAULT_SCHEMA_CLASS": "rest_framework.schemas.AutoSchema",
    },
    SPECTACULAR_SETTINGS={"TITLE": "Host", "SCHEMA_PATH_PREFIX_INSERT": "/host", "CAMELIZE_NAMES": True,
        "SERVERS": [{"url": "https://host.example"}], "POSTPROCESSING_HOOKS": ["nowhere.hook"],
        "OAS_VERSION": "3.0.3"},
)
import django
django.setup()
from django.core.management import call_command
from django.test import Client
call_command("migrate", verbosity=0)
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.access.api_keys import create_api_key
made = create_api_key(operator("command", "x"), scope="platform", permissions=["webhooks:manage"])
client = Client(raise_request_exception=False)
key = {"HTTP_AUTHORIZATION": "Bearer " + made.key}
bad = client.post("/v1/webhooks", "[]", content_type="application/json", **key)
print(json.dumps({
    "document": client.get("/v1/openapi.json").json(),
    "page": client.get("/v1/docs/").status_code,
    "refused": [client.get("/v1/webhooks").status_code for _ in range(3)],
    "listed": client.get("/v1/webhooks", **key).json(),
    "errors": bad.json()["errors"],
}))
"""


@pytest.mark.slow
def test_project_settings_do_not_affect_the_api(document: Any) -> None:
    environment = {**os.environ, "PYTHONPATH": str(REPOSITORY)}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    done = subprocess.run(
        [sys.executable, "-c", HOST],
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    seen = json.loads(done.stdout)
    del document["servers"]
    assert seen["document"] == document
    assert seen["page"] == 200
    assert seen["refused"] == [401, 401, 401]
    assert seen["listed"] == {"data": [], "next_cursor": None}
    assert seen["errors"] == [{"path": "", "message": "Must be a JSON object."}]


def test_reference_starts_with_the_main_operations() -> None:
    event_type("order.paid", title="An order was paid")
    document = Client().get(f"{ROOT}/openapi.json").json()
    sections = {tag["name"]: [] for tag in document["tags"]}
    for operation in (*(item["post"] for item in document["webhooks"].values()), *operations(document)):
        sections[operation["tags"][0]].append(operation.get("operationId") or operation["summary"])

    assert list(sections)[-2:] == ["Event payloads", "Operational events"]
    assert sections["Event payloads"] == ["An order was paid"]
    assert sections["Operational events"] == OPERATIONAL_TYPES
    assert sections["Events"][0] == "listEvents"
    assert sections["Deliveries"][0] == "listDeliveries"
    assert sections["Webhooks"][:3] == ["listWebhooks", "createWebhook", "getWebhook"]
