"""Authentication by API key, staff session and ACTOR_RESOLVER. Other callers get a 401."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.exceptions import PermissionDenied
from django.core.files.uploadedfile import SimpleUploadedFile
from django.http import HttpRequest
from django.test import Client
from django.utils import timezone

from tests.api.sessions import signed_in
from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.fixtures import OPERATOR
from webhooks_app.actions.access.actor import Actor
from webhooks_app.actions.access.api_keys import create_api_key, revoke_api_key
from webhooks_app.models import ApiKey, AuditEntry

pytestmark = pytest.mark.django_db


def resolve(request: HttpRequest) -> Actor | None:
    """A resolver that trusts a header."""
    tenant = request.META.get("HTTP_X_TENANT")
    permissions = frozenset({"webhooks:manage"})
    return Actor("host", "u1", "tenant", tenant, permissions=permissions) if tenant else None


BAD = {
    "a long id": lambda: Actor("user", "x" * 129, "tenant", "a"),
    "no id": lambda: Actor("user", "", "tenant", "a"),
    "a NUL": lambda: Actor("user", "\x00", "tenant", "a"),
    "half a pair": lambda: Actor("user", "\ud800", "tenant", "a"),
    "a long kind": lambda: Actor("k" * 17, "42", "tenant", "a"),
    "no such scope": lambda: Actor("user", "42", "everybody", "a"),
    "a tenant without id": lambda: Actor("user", "42", "tenant"),
    "a tenant with a long id": lambda: Actor("user", "42", "tenant", "a" * 129),
    "a platform with id": lambda: Actor("user", "42", "platform", "a"),
    "no such environment": lambda: Actor("user", "42", "tenant", "a", environment="prod"),
    "a text of permissions": lambda: Actor("user", "42", "tenant", "a", permissions="webhooks:manage"),  # type: ignore[arg-type]
    "a number as permission": lambda: Actor("user", "42", "tenant", "a", permissions={1}),  # type: ignore[arg-type]
    "no actor at all": lambda: "42",
}
WRONG = {
    "a long id": "not 129 characters",
    "no such scope": "scope must be one of platform, partner, tenant, not 'everybody'",
    "a tenant without id": "scope_id of a tenant or partner must be a string",
    "a platform with id": "scope_id must be None",
    "no such environment": "environment must be live, test or None",
    "a text of permissions": "permissions must be a set of names",
    "no actor at all": "returned a str; it must return a webhooks_app.Actor or None",
}


def resolve_badly(request: HttpRequest) -> Any:
    """A resolver whose result is selected by a header."""
    return BAD[request.META["HTTP_X_FAULT"]]()


def refuse(request: HttpRequest) -> Any:
    """A resolver that rejects every caller."""
    raise PermissionDenied("not you")


@pytest.fixture
def resolver(settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": f"{__name__}.resolve"}


def csrf(client: Client) -> dict[str, str]:
    client.cookies["csrftoken"] = "a" * 32
    return {"HTTP_X_CSRFTOKEN": "a" * 32}


def test_missing_credentials_return_401() -> None:
    response = Api().get("/webhooks")
    assert response.status_code == 401
    assert response.json()["code"] == "unauthenticated"
    assert response["WWW-Authenticate"] == 'Bearer realm="webhooks"'


@pytest.mark.parametrize("given", ["", "x", "key_", "\xe9", "a b", "x" * 5000, "\x00", "Bearer"])
def test_invalid_key_returns_401(given: str) -> None:
    response = Api(given).get("/webhooks")
    assert response.status_code == 401
    assert response["WWW-Authenticate"] == 'Bearer realm="webhooks", error="invalid_token"'


@pytest.mark.parametrize("given", ["Basic YTpi", "Bearer", "", "Token abc"])
def test_other_schemes_are_unauthenticated(given: str) -> None:
    assert Api().get("/webhooks", HTTP_AUTHORIZATION=given).status_code == 401


def test_wrong_revoked_and_expired_keys_are_indistinguishable() -> None:
    revoked = create_api_key(OPERATOR, scope="platform", permissions=["webhooks:read"])
    assert Api(revoked.key).get("/webhooks").status_code == 200
    revoke_api_key(OPERATOR, revoked.api_key.public_id)
    expired = create_api_key(OPERATOR, scope="platform", permissions=["webhooks:read"])
    ApiKey.objects.filter(pk=expired.api_key.pk).update(expires_at=timezone.now() - timedelta(seconds=1))
    unknown = revoked.key[:-4] + "AAAA"
    bodies = [Api(key).get("/webhooks").json() for key in (revoked.key, expired.key, unknown)]
    assert all(body.pop("request_id") for body in bodies)
    assert bodies[0] == bodies[1] == bodies[2]


def test_bearer_scheme_is_case_insensitive() -> None:
    new_key = create_api_key(OPERATOR, scope="platform", permissions=["webhooks:read"])
    assert Api().get("/webhooks", HTTP_AUTHORIZATION=f"bearer  {new_key.key} ").status_code == 200


def test_a_key_wins_over_a_session() -> None:
    client = signed_in(is_superuser=True)
    assert Api("wrong", client).get("/webhooks").status_code == 401


@pytest.mark.parametrize(
    ("granted", "needs", "call"),
    [
        ([], "webhooks:read", lambda api: api.get("/webhooks")),
        (["events:write"], "webhooks:read", lambda api: api.get("/events")),
        (["webhooks:read"], "webhooks:manage", lambda api: api.post("/webhooks", {})),
        (["webhooks:read"], "webhooks:manage", lambda api: api.delete("/webhooks/whk_x")),
        (["webhooks:manage"], "events:write", lambda api: api.post("/events", {})),
    ],
)
def test_a_missing_permission_is_named(
    api: Callable[..., Api], granted: list[str], needs: str, call: Callable[[Api], Any]
) -> None:
    response = call(api(permissions=granted))
    assert response.status_code == 403
    assert response.json()["code"] == "permission_denied"
    assert response.json()["details"] == {"required": [needs]}


def test_manage_includes_read(api: Callable[..., Api]) -> None:
    assert api(permissions=["webhooks:manage"]).get("/webhooks").status_code == 200


def test_staff_reads_with_djangos_permission() -> None:
    client = signed_in("view_endpoint")
    assert Api(client=client).get("/webhooks").status_code == 200
    assert Api(client=client).post("/webhooks", {}, **csrf(client)).status_code == 403


def test_staff_without_permissions_is_denied() -> None:
    response = Api(client=signed_in()).get("/webhooks")
    assert response.json()["details"] == {"required": ["webhooks_app.view_endpoint"]}


def test_an_unsafe_method_needs_the_csrf_token() -> None:
    client = signed_in(is_superuser=True)
    body = {"url": "https://x.hooks.test/", "events": ["*"], "tenant_id": "a"}
    rejected = Api(client=client).post("/webhooks", body)
    assert (rejected.status_code, rejected.json()["code"]) == (403, "csrf_failed")
    assert Api(client=client).post("/webhooks", body, **csrf(client)).status_code == 201
    entry = AuditEntry.objects.get(action="webhook.registered")
    assert (entry.actor_kind, entry.actor_id) == ("staff", str(User.objects.get().pk))


def test_non_staff_session_is_unauthenticated() -> None:
    client = Client(raise_request_exception=False)
    client.force_login(User.objects.create_user("eve", is_superuser=True))
    assert Api(client=client).get("/webhooks").status_code == 401


def test_project_resolver_takes_precedence(resolver: None, api: Callable[..., Api]) -> None:
    body = {"url": "https://x.hooks.test/", "events": ["*"]}
    response = Api().post("/webhooks", body, HTTP_X_TENANT="b")
    assert response.json()["tenant_id"] == "b"
    assert AuditEntry.objects.get(action="webhook.registered").request_id == response["Request-Id"]
    assert api("tenant:a").get("/webhooks").json()["data"] == []
    assert Api().get("/webhooks").status_code == 401


@pytest.mark.parametrize("cookie", ["sessionid", "login_of_the_host"])
@pytest.mark.parametrize(
    "more", [{}, {"HTTP_AUTHORIZATION": "Basic YTpi"}], ids=["plain", "behind a password"]
)
def test_resolver_with_cookies_requires_csrf_token(resolver: None, cookie: str, more: Any) -> None:
    """Another site can make the browser send these credentials with an empty body."""
    path = f"/webhooks/{rows.endpoint('b').public_id}/rotate-secret"
    client = Client(enforce_csrf_checks=True, raise_request_exception=False)
    client.cookies[cookie] = "x"
    seen = {"HTTP_X_TENANT": "b", **more}
    rejected = Api(client=client).post(path, **seen)
    assert (rejected.status_code, rejected.json()["code"]) == (403, "csrf_failed")
    assert Api(client=client).get("/webhooks", **seen).status_code == 200
    assert Api(client=client).post(path, **seen, **csrf(client)).status_code == 200


@pytest.mark.parametrize("site", ["cross-site", "same-site"])
def test_another_site_cannot_use_up_a_visitors_rate_limit(resolver: None, settings: Any, site: str) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "API_RATE_LIMITS": {"key": 2}}
    settings.CSRF_TRUSTED_ORIGINS = ["https://app.example.com"]
    client = Client(enforce_csrf_checks=True, raise_request_exception=False)
    client.cookies["login_of_the_host"] = "x"
    user, image = Api(client=client), {"HTTP_X_TENANT": "b", "HTTP_SEC_FETCH_SITE": site}
    for origin in ({}, {"HTTP_ORIGIN": "https://evil.example"}, {"HTTP_ORIGIN": "null"}):
        rejected = user.get("/webhooks", **image, **origin)
        assert (rejected.status_code, rejected.json()["code"]) == (403, "csrf_failed")
    trusted = user.get("/webhooks", **image, HTTP_ORIGIN="https://app.example.com")
    own = user.get("/webhooks", HTTP_X_TENANT="b", HTTP_SEC_FETCH_SITE="same-origin")
    assert [trusted.status_code, own.status_code] == [200, 200]


def test_resolver_with_bearer_token_skips_csrf(resolver: None) -> None:
    path = f"/webhooks/{rows.endpoint('b').public_id}/rotate-secret"
    client = Client(enforce_csrf_checks=True, raise_request_exception=False)
    assert Api(client=client).post(path, HTTP_X_TENANT="b").status_code == 200
    client.cookies["consent"] = "yes"
    assert Api("token of the host", client).post(path, HTTP_X_TENANT="b").status_code == 200


@pytest.mark.parametrize("error", BAD)
def test_invalid_resolver_result_is_logged_as_misconfiguration(
    settings: Any, caplog: pytest.LogCaptureFixture, error: str
) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": f"{__name__}.resolve_badly"}
    body = {"url": "https://x.hooks.test/", "events": ["*"]}
    response = Api().post("/webhooks", body, HTTP_X_FAULT=error)
    assert (response.status_code, response.json()["code"]) == (500, "misconfigured")
    [message] = [record.getMessage() for record in caplog.records if record.name == "webhooks_app.api"]
    assert message.startswith(f"Request {response['Request-Id']} failed: ")
    assert f"{__name__}.resolve_badly" in message
    assert WRONG.get(error, "must") in message
    assert "resolve" not in response.content.decode()


def test_missing_resolver_is_a_misconfiguration(settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": "nowhere.resolve"}
    assert Api().get("/webhooks").json()["code"] == "misconfigured"


def test_resolver_can_reject_a_caller(settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": f"{__name__}.refuse"}
    response = Api().get("/webhooks")
    assert (response.status_code, response.json()["code"]) == (403, "permission_denied")


def test_maximum_length_actor_id_is_stored(settings: Any) -> None:
    longest = Actor("k" * 16, "ü" * 128, "tenant", "ü" * 128, permissions={"webhooks:manage"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(BAD, "none", lambda: longest)  # type: ignore[arg-type]
        settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": f"{__name__}.resolve_badly"}
        body = {"url": "https://x.hooks.test/", "events": ["*"]}
        response = Api().post("/webhooks", body, HTTP_X_FAULT="none", HTTP_IDEMPOTENCY_KEY="k")
        since = {"since": "2026-11-01T00:00:00Z"}
        job = Api().post(f"/webhooks/{response.json()['id']}/recover", since, HTTP_X_FAULT="none")
    assert (response.status_code, job.status_code) == (201, 202)


def test_an_actor_has_no_scope_by_default() -> None:
    with pytest.raises(TypeError, match="scope"):
        Actor("user", "42")  # type: ignore[call-arg]


def test_the_request_id_is_in_the_audit(mine: Api) -> None:
    response = mine.post("/webhooks", {"url": "https://x.hooks.test/", "events": ["*"]})
    assert AuditEntry.objects.get(action="webhook.registered").request_id == response["Request-Id"]


@pytest.mark.parametrize("content_type", ["multipart/form-data", "multipart/form-data; boundary=x"])
def test_malformed_session_form_is_a_client_error(content_type: str) -> None:
    client = signed_in(is_superuser=True)
    response = Api(client=client).post("/webhooks", b"--x", content_type=content_type)
    assert 400 <= response.status_code < 500


def test_csrf_check_does_not_read_uploads() -> None:
    """Django would write the uploads to disk before any limit is checked."""
    client = signed_in(is_superuser=True)
    for headers in ({}, csrf(client)):
        sent = client.post("/webhooks/v1/events", {"file": SimpleUploadedFile("x", b"x")}, **headers)
        assert 400 <= sent.status_code < 500
        assert not sent.wsgi_request._read_started
