"""Creating, retrieving, updating and deleting endpoints."""

import re
from collections.abc import Callable
from typing import Any

import pytest
from django.db import connection
from django.db.models import JSONField, Value
from django.test.utils import CaptureQueriesContext

from tests.support.api import rows
from tests.support.api.client import ROOT, Api, errors
from webhooks_app import event_types as catalogue
from webhooks_app.models import AuditEntry, Endpoint, EndpointSecret, Tenant

pytestmark = pytest.mark.django_db

URL = "https://x.hooks.test/in?token=S3CRET-7"
BODY = {"url": URL, "events": ["order.*", "user.created"]}
HEADERS = [{"name": "X-Plain", "value": "seen"}, {"name": "X-Key", "value": "hidden-7", "secret": True}]


def test_create_with_required_fields(mine: Api) -> None:
    response = mine.post("/webhooks", BODY)
    assert response.status_code == 201
    assert response["Cache-Control"] == "no-store"
    created = response.json()
    assert response["Location"] == f"{ROOT}/webhooks/{created['id']}"
    assert created.pop("secret").startswith("whsec_")
    assert (created.pop("same_url"), created.pop("warnings")) == ([], [])
    assert mine.get(f"/webhooks/{created['id']}").json() == created
    assert created.pop("id").startswith("whk_")
    assert created.pop("created_at") == created.pop("updated_at")
    assert created == {
        "scope": "tenant",
        "tenant_id": "a",
        "partner_id": None,
        "url": URL,
        "kind": "https",
        "method": "POST",
        "events": ["order.*", "user.created"],
        "identity_ids": None,
        "channels": None,
        "filter": None,
        "dead_letter_to": None,
        "external_id": None,
        "metadata": {},
        "api_version": None,
        "event_versions": {},
        "description": "",
        "policy": "standard",
        "policy_overrides": {},
        "headers": [],
        "authentication": None,
        "max_in_flight": 100,
        "min_in_flight": None,
        "ordering": "none",
        "rate_limit": None,
        "debounce": None,
        "batch": None,
        "signing": ["v1"],
        "format": "envelope",
        "source": None,
        "receipts": False,
        "pull": False,
        "expires_at": None,
        "payload_mode": "thin",
        "fields": [],
        "acknowledged_fields": [],
        "environment": "live",
        "enabled": True,
        "disabled_reason": None,
        "paused": False,
        "breaker": "closed",
        "health_warning": None,
    }


def test_create_with_all_fields(mine: Api) -> None:
    fields = {
        "identity_ids": ["u1"],
        "description": "mine",
        "policy": "standard",
        "policy_overrides": {"waits": [1, 2.5], "jitter": 0.2, "reply_bytes": 10},
        "method": "PUT",
        "max_in_flight": 7,
        "environment": "live",
        "tenant_id": "a",
    }
    secret = "whsec_" + "A" * 42 + "8="
    created = mine.post("/webhooks", {**BODY, **fields, "secret": f" {secret}\n", "headers": HEADERS}).json()
    assert {name: created[name] for name in fields} == fields
    assert created["secret"] == secret
    assert created["headers"] == [
        {"name": "X-Plain", "value": "seen", "secret": False},
        {"name": "X-Key", "secret": True},
    ]


def test_empty_event_list_matches_nothing(mine: Api) -> None:
    assert mine.post("/webhooks", {**BODY, "events": []}).json()["events"] == []
    assert errors(mine.post("/webhooks", {"url": URL})) == {"events": "This field is required."}


def test_duplicate_url_is_reported(mine: Api) -> None:
    first = mine.post("/webhooks", BODY).json()["id"]
    again = {**BODY, "url": URL.replace("x.hooks.test", "X.hooks.TEST:443")}
    assert mine.post("/webhooks", again).json()["same_url"] == [first]


def test_likely_mistakes_produce_warnings(api: Callable[..., Api]) -> None:
    operator = api("platform")
    Tenant.objects.create(pk="globex")
    slips = {**BODY, "events": ["order.payed", "orders.*"], "tenant_id": "Globex"}
    assert [warning[:12] for warning in operator.post("/webhooks", slips).json()["warnings"]] == [
        "The tenant I"
    ]
    catalogue.event_type("order.paid")
    assert operator.post("/webhooks", slips).json()["warnings"] == [
        'Unknown event type "order.payed". Did you mean "order.paid"?',
        'Unknown event type "orders.*". Did you mean "order.paid"?',
        'The tenant ID "Globex" matches no known tenant or event. IDs are case-sensitive.',
        "Another endpoint has the same URL, so events may arrive twice.",
    ]
    Tenant.objects.create(pk="6f9619ff-8b86-d011-b42d-00c04fc964ff")
    message = operator.post("/webhooks", {**BODY, "tenant_id": "6F9619FF-8B86-D011-B42D-00C04FC964FF"}).json()
    assert message["warnings"][-1].endswith("IDs are case-sensitive.")
    right = {**BODY, "events": ["order.*", "order.paid", "webhook.disabled"], "tenant_id": "globex"}
    assert operator.post("/webhooks", right).json()["warnings"] == []


@pytest.mark.parametrize(("stored", "given"), [("AcMe", "acme"), ("org_2aB9", "ORG_2Ab9"), ("acme", "aCME")])
def test_tenant_id_in_another_case_produces_a_warning(api: Callable[..., Api], stored: str, given: str):
    operator = api("platform")
    for tenant_id in ("Acne", stored):
        assert "Other endpoints" not in operator.post("/webhooks", {**BODY, "tenant_id": tenant_id}).text
    warnings = operator.post("/webhooks", {**BODY, "tenant_id": given}).json()["warnings"]
    assert f'Other endpoints belong to "{stored}". Tenant IDs are case-sensitive.' in warnings


def test_patch_with_same_destination_does_not_query_deliveries(
    mine: Api,
) -> None:
    catalogue.event_type("mail.read", permission="mail:read")
    created = mine.post("/webhooks", {**BODY, "headers": HEADERS}).json()
    with CaptureQueriesContext(connection) as captured:
        same = {name: created[name] for name in ("url", "headers")}
        assert mine.patch(f"/webhooks/{created['id']}", {**same, "description": "x"}).status_code == 200
    assert not [each["sql"] for each in captured if "webhooks_app_delivery" in each["sql"]]


MALFORMED_VALUES: list[Any] = [
    7,
    "x",
    [],
    {},
    [7],
    ["X-A: 1"],
    {"X-A": "1"},
    [{"value": "1"}],
    {"per_second": "x"},
]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["headers", "policy_overrides", "rate_limit", "events", "identity_ids"])
def test_manually_edited_row_can_be_listed_and_fixed(mine: Api, name: str) -> None:
    right = mine.get(f"/webhooks/{rows.endpoint().public_id}").json()[name]
    odd = rows.endpoint()
    for value in (Value(None, JSONField()), *MALFORMED_VALUES):
        Endpoint.objects.filter(pk=odd.pk).update(**{name: value})
        for path in ("/webhooks", "/webhooks/health"):
            assert len(mine.get(path).json()["data"]) == 2, (path, value)
        for path in ("", "/health", "/status"):
            assert mine.get(f"/webhooks/{odd.public_id}{path}").status_code == 200, (path, value)
        assert mine.patch(f"/webhooks/{odd.public_id}", {name: right}).status_code == 200
        repaired = Endpoint.objects.get(pk=odd.pk)
        assert (getattr(repaired, name), repaired.malformed_fields) == (right, []), value


def test_webhook_count_limit(mine: Api, api: Callable[..., Api], settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MAX_ENDPOINTS": 1}
    assert mine.post("/webhooks", BODY).status_code == 201
    response = mine.post("/webhooks", BODY)
    assert (response.status_code, response.json()["code"]) == (422, "webhook_limit_reached")
    assert "ask the operator for more" in response.content.decode()
    assert "MAX_ENDPOINTS" not in response.content.decode()
    operators = api("platform").post("/webhooks", {**BODY, "tenant_id": "a"})
    assert "raise the setting MAX_ENDPOINTS" in operators.content.decode()


@pytest.mark.parametrize("url", ["https://x.hooks.test:22/", "https://billing.internal/"])
def test_customer_errors_do_not_mention_settings(mine: Api, url: str) -> None:
    [(field, message)] = errors(mine.post("/webhooks", {**BODY, "url": url})).items()
    assert field == "url"
    assert not re.search("[A-Z]{3,}_", message)


def test_string_instead_of_list_gets_an_example(mine: Api) -> None:
    wrong = {"url": URL, "events": "order.*", "headers": {"X-Team": "blue"}, "identity_ids": "42"}
    assert errors(mine.post("/webhooks", wrong)) == {
        "events": 'Must be a list such as ["order.*"].',
        "headers": 'Must be a list such as [{"name": "X-Team", "value": "blue"}].',
        "identity_ids": 'Must be a list such as ["42"].',
    }


@pytest.mark.parametrize(
    ("scope", "body", "owner"),
    [
        ("tenant:a", {}, ("tenant", "a", None)),
        ("partner:p", {}, ("partner", None, "p")),
        ("partner:p", {"partner_id": "p"}, ("partner", None, "p")),
        ("partner:p", {"tenant_id": "b"}, ("tenant", "b", None)),
        ("platform", {"platform": True}, ("platform", None, None)),
        ("platform", {"tenant_id": "new"}, ("tenant", "new", None)),
        ("platform", {"partner_id": "q"}, ("partner", None, "q")),
    ],
)
def test_owner_of_new_webhook(api: Callable[..., Api], scope: str, body: Any, owner: Any) -> None:
    created = api(scope).post("/webhooks", {**BODY, **body}).json()
    assert (created["scope"], created["tenant_id"], created["partner_id"]) == owner


@pytest.mark.parametrize(
    ("scope", "body", "code"),
    [
        ("tenant:a", {"tenant_id": "b"}, "tenant_not_found"),
        ("tenant:a", {"partner_id": "p"}, "partner_not_found"),
        ("partner:p", {"tenant_id": "c"}, "tenant_not_found"),
        ("partner:p", {"tenant_id": "nobody"}, "tenant_not_found"),
        ("partner:p", {"partner_id": "q"}, "partner_not_found"),
    ],
)
def test_cannot_create_outside_scope(api: Callable[..., Api], scope: str, body: Any, code: str) -> None:
    response = api(scope).post("/webhooks", {**BODY, **body})
    assert (response.status_code, response.json()["code"]) == (404, code)
    assert not Endpoint.objects.exists()


def test_key_sees_only_its_environment(api: Callable[..., Api]) -> None:
    live, test = api(), api(environment="test")
    created = test.post("/webhooks", BODY).json()
    assert created["environment"] == "test"
    assert errors(live.post("/webhooks", {**BODY, "environment": "test"}))["environment"]
    assert live.get(f"/webhooks/{created['id']}").status_code == 404
    assert live.get("/webhooks").json()["data"] == []


def test_the_secret_is_shown_once(mine: Api) -> None:
    response = mine.post("/webhooks", {**BODY, "headers": HEADERS})
    path = f"/webhooks/{response.json()['id']}"
    rotated = mine.post(f"{path}/rotate-secret", {})
    secrets = [response.json()["secret"], rotated.json()["secret"], "hidden-7"]
    later = [mine.get("/webhooks"), mine.get(path), mine.patch(path, {"description": "x"})]
    later += [mine.post(f"{path}/pause"), mine.post(f"{path}/resume")]
    stored = str(list(AuditEntry.objects.values())) + str(list(EndpointSecret.objects.values()))
    stored += str(list(Endpoint.objects.values("headers")))
    for text in [*(response.content.decode() for response in later), stored]:
        assert not [secret for secret in secrets if secret.removeprefix("whsec_") in text]


def test_rotate(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}/rotate-secret"
    response = mine.post(path)
    assert response["Cache-Control"] == "no-store"
    assert response.json()["previous_expires_at"].endswith("Z")
    own = "whsec_" + "A" * 42 + "8="
    body = mine.post(path, {"overlap_hours": 0, "secret": own}).json()
    assert (body["secret"], body["previous_expires_at"]) == (own, None)


def test_rotate_too_often(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}/rotate-secret"
    codes = [mine.post(path).status_code for _ in range(10)]
    assert codes[:9] == [200] * 9
    assert codes[-1] == 409


def test_update(mine: Api) -> None:
    endpoint = rows.endpoint(identity_ids=["u1"], headers=HEADERS)
    path = f"/webhooks/{endpoint.public_id}"
    changes = {
        "url": "https://x.hooks.test/other",
        "events": [],
        "identity_ids": None,
        "description": None,
        "policy_overrides": {"waits": []},
        "method": "PATCH",
        "headers": [{"name": "X-Key", "secret": True}],
        "max_in_flight": 1,
        "enabled": False,
    }
    changed = mine.patch(path, changes).json()
    shown = {**changes, "description": "", "disabled_reason": "manual"}
    assert {name: changed[name] for name in shown} == shown
    assert changed.pop("warnings") == ["No event types are selected, so this endpoint receives no events."]
    assert (changed.pop("cancelled_deliveries"), changed.pop("cancellation_job_id")) == (0, None)
    assert mine.get(path).json() == changed


@pytest.mark.real_clock
def test_update_preserves_other_fields(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint(description='kept').public_id}"
    before = mine.get(path).json()
    after = mine.patch(path, {"max_in_flight": 3}).json()
    assert after.pop("updated_at") > before.pop("updated_at")
    assert (after.pop("cancelled_deliveries"), after.pop("cancellation_job_id")) == (0, None)
    assert after == {**before, "max_in_flight": 3, "warnings": []}


def test_enable_and_disable(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}"
    off = mine.patch(path, {"enabled": False}).json()
    assert (off["enabled"], off["disabled_reason"]) == (False, "manual")
    on = mine.patch(path, {"enabled": True}).json()
    assert (on["enabled"], on["disabled_reason"]) == (True, None)


@pytest.mark.parametrize("body", [{}, {"retarget_pending": True}, None])
def test_empty_update(mine: Api, body: Any) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}"
    assert errors(mine.patch(path, body)) == {"": "Must contain at least one field to change."}


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("tenant_id", "another webhook"),
        ("environment", "another webhook"),
        ("secret", "rotate"),
        ("paused", "pause"),
    ],
)
def test_immutable_field_error_suggests_alternative(mine: Api, name: str, hint: str) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}"
    assert hint in errors(mine.patch(path, {name: "a"}))[name]


def test_url_change_with_pending_deliveries(mine: Api) -> None:
    endpoint = rows.endpoint()
    rows.delivery(endpoint)
    path, url = f"/webhooks/{endpoint.public_id}", "https://y.hooks.test/"
    rejected = mine.patch(path, {"url": url})
    assert (rejected.status_code, rejected.json()["code"]) == (409, "deliveries_pending")
    assert "retarget_pending" in rejected.json()["fix"]
    assert mine.patch(path, {"url": url, "retarget_pending": True}).json()["url"] == url


@pytest.mark.parametrize(
    "url", ["http://x.hooks.test/", "https://10.0.0.1/", "https://u:p@x.hooks.test/", "x"]
)
def test_blocked_url(mine: Api, url: str) -> None:
    response = mine.post("/webhooks", {**BODY, "url": url})
    assert set(errors(response)) == {"url"}
    assert "10.0.0.1" not in response.content.decode()


def test_all_errors_are_reported_together(mine: Api) -> None:
    body = {"url": "x", "events": ["no spaces"], "headers": [{"name": "Host", "value": "x"}]}
    assert set(errors(mine.post("/webhooks", body))) == {"url", "events/0", "headers/0/name"}


def test_pause_and_resume(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}"
    assert mine.post(f"{path}/pause").json()["paused"] is True
    assert mine.post(f"{path}/pause", {}).json()["paused"] is True
    assert mine.get(path).json()["paused"] is True
    assert mine.post(f"{path}/resume").json()["paused"] is False


def test_delete(mine: Api) -> None:
    path = f"/webhooks/{rows.endpoint().public_id}"
    response = mine.delete(path)
    assert (response.status_code, response.content) == (204, b"")
    assert mine.get(path).status_code == mine.delete(path).status_code == 404
    assert mine.get("/webhooks").json() == {"data": [], "next_cursor": None}


def test_overlong_url_is_rejected(mine: Api) -> None:
    response = mine.post("/webhooks", {**BODY, "url": "https://x.hooks.test/" + "r" * 9000})
    assert "2048" in errors(response)["url"]


@pytest.mark.parametrize(
    ("headers", "path"),
    [
        ([{"name": "X-A", "value": "a\r\nX-Injected: 1"}], "headers/0/value"),
        ([{"name": "X-A", "value": "a\n b"}], "headers/0/value"),
        ([{"name": "X Y", "value": "a"}], "headers/0/name"),
        ([{"name": "X-A", "value": 5}], "headers/0/value"),
        ([{"name": "X-A", "value": "a"}, {"name": "x-a", "value": "b"}], "headers/1/name"),
        ([{"name": f"X-{n}", "value": "a"} for n in range(200)], "headers"),
        ([{"name": "X-A"}], "headers/0/value"),
    ],
)
def test_headers_that_cannot_be_sent(mine: Api, headers: Any, path: str) -> None:
    assert list(errors(mine.post("/webhooks", {**BODY, "headers": headers}))) == [path]
