"""A portal link opens a given page, and only a page of the portal."""

from urllib.parse import urlencode

import pytest
from django.test import Client
from django.urls import reverse_lazy, set_script_prefix

from tests.support.api import rows
from webhooks_app import create_portal_link
from webhooks_app.actions.access.portal_pages import PAGE_NAMES
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import ApiKey
from webhooks_app.portal.urls import urlpatterns

from .links import MANAGE, enter, link, service

__all__ = ["service"]

NOT_PAGES = [
    *("https://evil.test/portal/", "//evil.test/portal/", "///evil.test", "/\\evil.test", "\\\\evil.test"),
    *("javascript:alert(1)", "http:evil.test", "/\t/evil.test", "events/\r\nLocation: //evil.test"),
    *("/admin/", "/portal/../admin/", "../admin/", "%2e%2e/admin/", "/portal/%2e%2e/", "/portal//x"),
    *("/portal/..;/admin/", "/portalx/", "\uff0e\uff0e/", "events/\x00", "events/?" + "a" * 2_000),
    *("enter/token/", "enter/", "whk_1/pause/", "whk_1/delete/", "events/example/", "addresses.json"),
    *("export/deliveries.csv", "deliveries/dlv_1/resend/", "nothing/"),
]


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ("deliveries/", "/portal/deliveries/"),
        (" security\n", "/portal/security/"),
        ("/portal", "/portal/"),
        ("/portal/{id}/settings/?field=headers#headers", "/portal/{id}/settings/?field=headers#headers"),
        (
            "{id}/recover/?since=2026-01-01T00:00%2B01:00",
            "/portal/{id}/recover/?since=2026-01-01T00%3A00%2B01%3A00",
        ),
        ("events/?q=größe&done=deleted", "/portal/events/?q=gr%C3%B6%C3%9Fe"),
    ],
)
def test_link_opens_the_page(service, page, expected):
    public_id = rows.endpoint("acme").public_id
    page = page.format(id=public_id)
    for url in (
        link(service, page=page, permissions=MANAGE),
        create_portal_link("acme", page=page, permissions=MANAGE).url,
        f"{link(service, permissions=MANAGE)}?{urlencode({'next': page})}",
    ):
        _, response = enter(url)
        assert response.redirect_chain == [(expected.format(id=public_id), 302)]
        assert response.status_code == 200


@pytest.mark.parametrize("page", NOT_PAGES, ids=range(len(NOT_PAGES)))
def test_anything_else_is_rejected(service, page):
    with pytest.raises(InvalidRequest, match="page"):
        create_portal_link("acme", page=page)
    response = service.post("/portal-links", {"tenant_id": "acme", "page": page})
    assert [error["path"] for error in response.json()["errors"]] == ["page"]
    assert not ApiKey.objects.filter(public_id__startswith="ptl_").exists()
    response = Client().get(create_portal_link("acme").url, {"next": page})
    assert response["Location"] == "/portal/?done=page_ignored"


def test_page_grants_no_access(visitor):
    other = rows.endpoint("birch")
    assert enter(create_portal_link("acme", page=other.public_id).url)[1].status_code == 404
    assert (
        enter(create_portal_link("acme", page=reverse_lazy("webhooks_portal:add")).url)[1].status_code == 403
    )
    for user, expected in (("jo@acme", "/portal/events/"), ("jo@birch", "/portal/?done=link_ignored")):
        assert visitor(user).get(create_portal_link("acme", page="events/").url)["Location"] == expected


def test_site_under_a_script_prefix():
    set_script_prefix("/shop/")
    try:
        for page in ("events", "/shop/portal/events/"):
            url = create_portal_link("acme", page=page).url
            assert url.startswith("/shop/portal/enter/")
            assert Client().get(url.removeprefix("/shop"))["Location"] == "/shop/portal/events/"
    finally:
        set_script_prefix("/")


def test_every_route_is_a_page_or_is_known_not_to_be():
    others = {"act", "addresses", "enter", "event_document", "example", "expire_secret", "export", "resend"}
    assert {pattern.name for pattern in urlpatterns} - others == PAGE_NAMES
