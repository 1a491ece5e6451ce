"""Portal links and embedding in other sites."""

import re
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client

from tests.support.api import rows
from tests.support.api.client import Api
from webhooks_app.actions.access.api_keys import authenticate, create_api_key
from webhooks_app.models import ApiKey, AuditEntry, Endpoint, EndpointState

from .links import MANAGE, enter, link, service

__all__ = ["service"]

pytestmark = pytest.mark.django_db


def test_a_link_opens_one_customers_pages_once(service: Api) -> None:
    mine, other = rows.endpoint(tenant_id="acme", description="Mine"), rows.endpoint(tenant_id="b")
    url = link(service, permissions=MANAGE)
    client, page = enter(url)
    assert "Mine" in page.content.decode()
    assert other.public_id not in page.content.decode()
    cookie = client.cookies["webhooks_portal"].OutputString()
    assert {"HttpOnly", "Secure", "SameSite=None", "Partitioned", "Path=/portal/"} <= set(cookie.split("; "))
    assert enter(url)[1].status_code == 403, "a link works only once"
    fresh = link(service).rstrip("/")
    for altered in (f"{fresh}x/", f"{fresh[:-1]}/", f"{fresh.swapcase()}/", f"{fresh}%00/"):
        assert enter(altered)[1].status_code in (403, 404), altered
    place = f"/portal/{mine.public_id}/pause/"
    token = re.search(
        r'csrfmiddlewaretoken" value="(\w+)"',
        client.get(f"/portal/{mine.public_id}/", secure=True).content.decode(),
    )
    assert token is not None
    assert client.post(place, secure=True).status_code == 403
    assert client.post(place, {"csrfmiddlewaretoken": "x"}, secure=True).status_code == 403
    assert client.post(place, {"csrfmiddlewaretoken": token[1]}, secure=True).status_code == 302
    assert EndpointState.objects.get(pk=mine.pk).paused
    assert AuditEntry.objects.filter(actor_kind="portal", action="webhook.paused").exists()


def test_default_link_grants_no_api_or_write_access(service: Api) -> None:
    url = link(service)
    token = url.rstrip("/").rpartition("/")[2]
    client, _ = enter(url)
    for secret in (token, client.cookies["webhooks_portal"].value):
        assert authenticate(secret) is None
        assert (
            client.get("/webhooks/v1/webhooks", headers={"Authorization": f"Bearer {secret}"}).status_code
            == 401
        )
    endpoint = rows.endpoint(tenant_id="acme")
    assert "Add endpoint" not in client.get("/portal/", secure=True).content.decode(), "the link is read-only"
    assert client.get("/portal/add/", secure=True).status_code == 403
    assert Endpoint.objects.get() == endpoint


def test_session_ends_when_link_expires_or_is_revoked(service: Api) -> None:
    for end in ("revoked", "expired"):
        client, page = enter(link(service))
        assert page.status_code == 200
        row = ApiKey.objects.latest("pk")
        if end == "revoked":
            assert service.delete(f"/portal-links/{row.public_id}").status_code == 204
        else:
            ApiKey.objects.filter(pk=row.pk).update(expires_at=row.created_at - timedelta(seconds=1))
        assert b"Your link has expired" in client.get("/portal/", secure=True).content


@pytest.mark.parametrize(
    ("given", "path"),
    [
        ({"permissions": ["events:write"]}, "permissions/0"),
        ({"permissions": ["board:read"]}, "permissions/0"),
        ({"permissions": []}, "permissions"),
        ({"expires_in": 3601}, "expires_in"),
        ({"tenant_id": None}, "tenant_id"),
        ({"partner_id": "p"}, "partner_id"),
    ],
)
def test_invalid_link_options_are_rejected(service: Api, given: dict[str, Any], path: str) -> None:
    body = {name: value for name, value in {"tenant_id": "acme", **given}.items() if value is not None}
    response = service.post("/portal-links", body)
    assert response.status_code == 400
    assert [each["path"] for each in response.json()["errors"]] == [path]
    assert not ApiKey.objects.filter(public_id__startswith="ptl_").exists()


def test_tenant_key_manages_only_its_own_links(service: Api) -> None:
    created = create_api_key(
        rows.OPERATOR, scope="tenant", scope_id="b", permissions=MANAGE, environment="live"
    )
    mine = Api(created.key)
    assert mine.post("/portal-links", {"tenant_id": "acme"}).status_code == 404
    assert mine.post("/portal-links", {}).status_code == 201
    link(service)
    other = ApiKey.objects.latest("pk").public_id
    assert mine.delete(f"/portal-links/{other}").status_code == 404
    assert ApiKey.objects.get(public_id=other).revoked_at is None


def test_only_configured_origins_can_embed_the_portal(settings: Any, service: Api) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_ORIGINS": ["https://app.example.com"]}
    _, page = enter(link(service))
    assert "frame-ancestors 'self' https://app.example.com" in page["Content-Security-Policy"]
    assert "X-Frame-Options" not in page


def test_login_takes_precedence_over_link(service: Api, visitor: Callable[[str], Client]) -> None:
    """Otherwise, a user who opens an attacker's link would add endpoints to the attacker's account."""
    rows.endpoint(tenant_id="acme", description="Stranger")
    rows.endpoint(tenant_id="b", description="Mine")
    _, page = enter(link(service, permissions=MANAGE), visitor("jo@b"))
    assert "Mine" in page.content.decode()
    assert "Stranger" not in page.content.decode()


def test_link_sets_the_session_language(service: Api) -> None:
    client, page = enter(f"{link(service)}?lang=ar-EG")
    assert '<html lang="ar" dir="rtl">' in page.content.decode()
    assert 'dir="rtl"' in client.get("/portal/security/", secure=True).content.decode()
    assert 'lang="en"' in enter(f"{link(service)}?lang=../x")[1].content.decode()


def test_expired_iframe_session_shows_unsaved_input(service: Api) -> None:
    """An iframe cannot redirect to the login page."""
    framed = {"HTTP_SEC_FETCH_DEST": "iframe", "HTTP_SEC_FETCH_SITE": "same-origin"}
    typed = {"url": "https://x.hooks.test/<b>new</b>", "description": "", "once": "a mark"}
    page = Client().post("/portal/add/", typed, **framed)
    assert page.status_code == 403
    assert "https://x.hooks.test/&lt;b&gt;new&lt;/b&gt;" in page.content.decode()
    assert "a mark" not in page.content.decode()
    foreign = Client().post("/portal/add/", typed, **{**framed, "HTTP_SEC_FETCH_SITE": "cross-site"})
    assert "x.hooks.test" not in foreign.content.decode(), "cross-site input is not displayed"
