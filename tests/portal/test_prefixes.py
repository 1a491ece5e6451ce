"""The portal and the API under prefixes that have arguments, and the links that lead there."""

import uuid

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib import admin
from django.contrib.auth.models import User
from django.core.checks import run_checks
from django.template import RequestContext, Template
from django.test import Client, RequestFactory
from django.urls import include, path, re_path, resolve, reverse_lazy
from django.utils import translation

from tests.support.api import rows
from tests.support.pages import organizations
from webhooks_app import Actor, create_portal_link, endpoints
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.exceptions import ConfigurationError, InvalidRequest
from webhooks_app.models import ApiKey
from webhooks_app.notifications.messages import _build_portal_url

from .browsing import read_links

PORTAL = "webhooks_app.portal.urls"
API = "webhooks_app.urls"
CODE = uuid.UUID(int=7)
WEBHOOK = {"url": "https://x.hooks.test/in", "events": ["*"]}


def resolve_any(request):
    """Record the URL's arguments in the account's name."""
    if "Authorization" in request.headers:
        return None
    request.seen_arguments = dict(request.resolver_match.kwargs)
    return Actor("user", "1", "tenant", "acme", permissions={"webhooks:manage"})


def fail(tenant_id, partner_id):
    raise RuntimeError("The directory is down.")


def find_nothing(tenant_id, partner_id):
    return User.objects.get(username=tenant_id)


def return_other_names(tenant_id, partner_id):
    return {"slug": tenant_id}


def return_text(tenant_id, partner_id):
    return tenant_id


@pytest.fixture
def configure(settings):
    def configure(*patterns, **values):
        settings.ROOT_URLCONF = patterns
        settings.WEBHOOKS = {**settings.WEBHOOKS, "PULL_ENDPOINTS": True, **values}

    return configure


@pytest.fixture
def _organizations(configure):
    patterns = (*organizations.urlpatterns[:1], path("admin/", admin.site.urls))
    configure(*patterns, **organizations.SETTINGS, SITE_URL="https://shop.example")


def build_key_client(**owner):
    key = create_api_key(rows.OPERATOR, permissions=["webhooks:manage"], **owner).key
    return Client(headers={"Authorization": f"Bearer {key}"})


@pytest.mark.parametrize(
    ("prefix", "start", "arguments"),
    [
        ("projects/<uuid:code>/", f"/projects/{CODE}/", {"code": CODE}),
        ("<int:pk>/<slug:id>/", "/7/eu/", {"pk": 7, "id": "eu"}),
        (
            "<token>/<verb>/<table>/<name>/",
            "/a/b/c/d/",
            {"token": "a", "verb": "b", "table": "c", "name": "d"},
        ),
        ("<request>/<actor>/<format>/", "/a/b/c/", {"request": "a", "actor": "b", "format": "c"}),
        ("<str:id>/", "/M%C3%BCller%20%25%3F%22%3B/", {"id": 'Müller %?";'}),
    ],
)
def test_arguments_reach_the_resolver_and_stay_in_links(configure, client, prefix, start, arguments):
    configure(
        path(f"{prefix}portal/", include(PORTAL), {"extra": 1}),
        path(prefix, include([path("api/", include(API))])),
        ACTOR_RESOLVER=f"{__name__}.resolve_any",
    )
    pull, _, token = endpoints.create_pull(["*"], tenant="acme")
    url = f"{start}portal/{pull.public_id}/consumer/"
    page = client.get(url)
    assert arguments.items() <= page.wsgi_request.seen_arguments.items()
    assert all(link.startswith(f"{start}portal/") for link in read_links(page.text, url))
    # Django's `reverse()` does not quote a semicolon.
    assert f"{start}api/v1/webhooks/{pull.public_id}".replace("%3B", ";") in page.text
    paused = client.post(f"{start}portal/{pull.public_id}/pause/")
    assert paused["Location"] == f"{start}portal/{pull.public_id}/?done=paused"
    assert client.get(f"{start}portal/export/deliveries.csv").status_code == 200
    assert client.get(f"{start}portal/enter/unknown/").status_code == 403

    api = Client()
    root = f"{start}api/v1"
    created, repeated = (
        api.post(f"{root}/webhooks", WEBHOOK, "application/json", headers={"Idempotency-Key": "1"})
        for _ in range(2)
    )
    assert created["Location"] == repeated["Content-Location"] == f"{root}/webhooks/{created.json()['id']}"
    fetched = api.get(created["Location"])
    assert fetched.json()["id"] == repeated.json()["id"] == created.json()["id"]
    assert arguments.items() <= fetched.wsgi_request.seen_arguments.items()
    assert api.get(f"{root}/nothing").json()["type"] == f"{root}/docs/#route_not_found"
    assert api.get(f"{root}/docs")["Location"] == f"{root}/docs/"
    assert api.get(f"{root}/openapi.json").json()["servers"] == [{"url": f"{start}api"}]
    headers = {"Authorization": f"Bearer {token}"}
    pulled = api.post(f"{root}/webhooks/{pull.public_id}/pull", {}, "application/json", headers=headers)
    assert pulled.json() == {"data": []}


def test_language_prefix_is_kept(configure, settings, client):
    """The API and the portal's fallback activate English, which must not change their URLs."""
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    patterns = i18n_patterns(path("<org>/portal/", include(PORTAL)), path("<org>/api/", include(API)))
    configure(*patterns, ACTOR_RESOLVER=f"{__name__}.resolve_any")
    with translation.override("en"):
        assert 'href="/fr/a/portal/deliveries/"' in client.get("/fr/a/portal/").text
        for _ in range(2):
            created = Client().post(
                "/fr/a/api/v1/webhooks", WEBHOOK, "application/json", headers={"Idempotency-Key": "1"}
            )
            assert created["Location"] == f"/fr/a/api/v1/webhooks/{created.json()['id']}"


def test_links_that_leave_the_portal_keep_the_language_prefix(configure, settings, client):
    """The portal falls back to English, which this site does not serve."""
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    settings.LANGUAGES = [("fr", "French")]
    settings.LANGUAGE_CODE = "fr"
    patterns = i18n_patterns(
        path("portal/", include(PORTAL)), path("api/", include(API)), path("admin/", admin.site.urls)
    )
    configure(
        *patterns, ACTOR_RESOLVER=f"{__name__}.resolve_any", PORTAL_BACK_URL=reverse_lazy("admin:index")
    )
    pull = endpoints.create_pull(["*"], tenant="acme").endpoint
    with translation.override("fr"):
        page = client.get(f"/fr/portal/{pull.public_id}/consumer/").text
    assert f"/fr/api/v1/webhooks/{pull.public_id}" in page
    assert 'href="/fr/admin/"' in page


@pytest.mark.usefixtures("_organizations")
class TestLinksWithoutAPage:
    def test_every_link_leads_to_its_own_organization(self, admin_client):
        request = RequestFactory().get("/orgs/beta/portal/")
        request.resolver_match = resolve(request.path)
        service = build_key_client(scope="platform")
        body = {"tenant_id": "t-alpha", "page": "/orgs/alpha/portal/events/"}
        form = admin_client.post("/admin/webhooks_app/endpoint/portal-link/", {"tenant_id": "t-alpha"})
        for url in (
            create_portal_link("t-alpha", page="events/", request=request).url,
            service.post("/orgs/alpha/api/v1/portal-links", body, "application/json").json()["link"],
            form.context["url"] + "?next=events/",
        ):
            assert url.startswith("https://shop.example/orgs/alpha/portal/enter/")
            client = Client()
            page = client.get(url.removeprefix("https://shop.example"), follow=True)
            assert (page.status_code, page.request["PATH_INFO"]) == (200, "/orgs/alpha/portal/events/")
            assert client.cookies["webhooks_portal"]["path"] == "/orgs/alpha/portal/"

    def test_link_works_only_under_its_own_prefix(self, client):
        url = create_portal_link("t-alpha").url.removeprefix("https://shop.example")
        assert client.get(url.replace("alpha", "beta")).status_code == 403
        assert client.get(url, follow=True).status_code == 200
        # Unlike a browser, the test client ignores the cookie's path.
        assert client.get("/orgs/beta/portal/").status_code == 403

    def test_key_works_only_under_its_own_prefix(self):
        client = build_key_client(scope="tenant", scope_id="t-alpha")
        assert client.get("/orgs/alpha/api/v1/webhooks").status_code == 200
        rejected = client.post("/orgs/beta/api/v1/webhooks", WEBHOOK, "application/json")
        assert (rejected.status_code, rejected.json()["code"]) == (403, "permission_denied")
        assert not endpoints.list().exists()

    def test_page_of_another_organization_is_rejected(self):
        with pytest.raises(InvalidRequest, match="page"):
            create_portal_link("t-alpha", page="/orgs/beta/portal/events/")
        assert not ApiKey.objects.exists()

    def test_email_links_to_the_owners_portal(self):
        endpoint = rows.endpoint("t-beta")
        url = f"https://shop.example/orgs/beta/portal/{endpoint.public_id}/"
        assert _build_portal_url(endpoint, None) == url
        assert _build_portal_url(endpoint, rows.NOW).startswith(f"{url}recover/?since=2026-10-01T12")

    @pytest.mark.parametrize(
        ("function", "error", "message"),
        [
            (organizations.SETTINGS["URL_ARGUMENTS"], InvalidRequest, "has no portal"),
            (f"{__name__}.find_nothing", InvalidRequest, "has no portal"),
            (None, ConfigurationError, "URL_ARGUMENTS"),
            (f"{__name__}.return_other_names", ConfigurationError, "URL_ARGUMENTS"),
            (f"{__name__}.return_text", ConfigurationError, "must return a dict"),
            (f"{__name__}.fail", RuntimeError, "directory is down"),
        ],
    )
    def test_missing_arguments(self, settings, admin_client, caplog, function, error, message):
        settings.WEBHOOKS = {**settings.WEBHOOKS, "URL_ARGUMENTS": function}
        with pytest.raises(error, match=message):
            create_portal_link("unknown")
        if error is not RuntimeError:
            page = admin_client.post("/admin/webhooks_app/endpoint/portal-link/", {"tenant_id": "unknown"})
            assert message.lower() in page.text.lower()
        assert not ApiKey.objects.exists()
        assert _build_portal_url(rows.endpoint("unknown"), None) == ""
        assert (message in caplog.text) is (error is not InvalidRequest)

    def test_projects_page_links_to_its_organization(self):
        request = RequestFactory().get("/orgs/beta/home/")
        request.resolver_match = resolve(request.path, (path("orgs/<id>/home/", fail),))
        template = Template('{% load webhooks_app %}{% portal_url "webhook" "whk_1" %}')
        assert template.render(RequestContext(request)) == "/orgs/beta/portal/whk_1/"

    def test_link_back_keeps_the_arguments(self, settings, visitor):
        settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_BACK_URL": "/orgs/{id}/?tab={other}"}
        page = visitor("jo").get(f"/orgs/beta/portal/{rows.endpoint('t-beta').public_id}/")
        assert 'href="/orgs/beta/?tab={other}"' in page.text


def test_account_without_arguments_gets_the_plain_portal(configure):
    configure(*organizations.urlpatterns, **organizations.SETTINGS)
    assert create_portal_link("t-alpha").url.startswith("/orgs/alpha/portal/enter/")
    assert create_portal_link(partner="p").url.startswith("/current/portal/enter/")


@pytest.mark.parametrize(
    ("pattern", "function", "expected"),
    [
        (path("portal/", include(PORTAL)), None, None),
        (path("<int:pk>/portal/", include(PORTAL)), f"{__name__}.fail", None),
        (path("<int:pk>/api/", include(API)), None, None),
        (path("<version>/api/", include(API)), None, None),
        (re_path(r"^(?:eu/)?(?P<org>(a|b)+)/api/", include(API)), f"{__name__}.fail", None),
        (path("<int:pk>/portal/", include(PORTAL)), None, "has arguments (pk), but"),
        (path("<int:pk>/portal/", include(PORTAL)), "shop.missing", "cannot be imported"),
        (re_path(r"^(\d+)/api/", include(API)), None, "has a group without a name"),
        (re_path(r"^(?:eu|us)/portal/", include(PORTAL)), None, "Django cannot reverse"),
        (path("<path:org>/", include(PORTAL)), None, "also matches the app's own paths"),
        (path("<pk>/", include([path("<pk>/", include(API))])), None, "two arguments of the same name"),
    ],
)
def test_check_reports_a_prefix_that_cannot_work(configure, pattern, function, expected):
    known = run_checks(tags=["webhooks"])
    configure(pattern, URL_ARGUMENTS=function)
    messages = [message.msg for message in run_checks(tags=["webhooks"]) if message not in known]
    assert [expected in message for message in messages] == ([True] if expected else [])
