"""The app's scripts and stylesheets work under a content security policy that requires a nonce."""

import re

import pytest
from django.utils.csp import CSP
from django.utils.module_loading import import_string

from tests.support.api.client import ROOT as API_ROOT
from tests.support.content_policy import DJANGO_MIDDLEWARE, use_nonces
from tests.support.pages.admin import list_url, page_url, settings_url, verb_url
from tests.support.pipeline.factories import EndpointFactory
from tests.support.sources import ROOT
from webhooks_app import create_portal_link
from webhooks_app.checks import check_settings

ASSET = re.compile(r'<(?:script|style|link\s[^>]*rel="stylesheet")[^>]*>')
MEDIA = re.compile(r"\{\{[^}]*\bmedia\b[^}]*\}\}")
POLICY = "Content-Security-Policy"
CATALOG = f"{API_ROOT}/docs/events/"


def list_assets_without_nonce(response, header=POLICY):
    nonce = re.search(r"'nonce-(.+?)'", response[header])[1]
    assets = ASSET.findall(response.text)
    assert assets
    return [asset for asset in assets if f'nonce="{nonce}"' not in asset]


def set_portal_policy(settings, policy):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": policy}


@pytest.fixture
def customer(client, db):
    client.get(create_portal_link("acme", permissions=["webhooks:manage"]).url)
    return client


@pytest.fixture
def csp(settings):
    """Django's constants, in a site that requires nonces."""
    use_nonces(settings)
    return CSP


def test_every_template_gives_its_assets_the_nonce():
    folder = ROOT / "webhooks_app" / "templates"
    # The API reference has its own policy, and the catalog's view adds the nonce to its cached page.
    exempt = {folder / "webhooks_app" / name for name in ("docs.html", "events.html")}
    assets = [
        (path.name, asset)
        for path in set(folder.rglob("*.html")) - exempt
        for pattern in (ASSET, MEDIA)
        for asset in pattern.findall(path.read_text())
    ]
    assert assets
    assert [(name, asset) for name, asset in assets if "{% webhooks_nonce %}" not in asset] == []


def test_portal_works_under_the_sites_policy(csp, customer, settings):
    set_portal_policy(settings, None)
    for path in ("", "add/", "deliveries/"):
        assert list_assets_without_nonce(customer.get(f"/portal/{path}")) == []


@pytest.mark.parametrize("debug", [False, True])
def test_portals_policy_can_have_a_nonce(csp, customer, settings, debug):
    settings.DEBUG = debug
    settings.SECURE_CSP = {}
    set_portal_policy(settings, {"script-src": [csp.NONCE, csp.STRICT_DYNAMIC]})
    first = customer.get("/portal/add/")
    assert re.search(r"; script-src 'self' 'nonce-[\w-]+' 'strict-dynamic'$", first[POLICY])
    assert list_assets_without_nonce(first) == []
    assert customer.get("/portal/add/")[POLICY] != first[POLICY]


def test_admin_works_under_the_sites_policy(csp, admin_client):
    pk = EndpointFactory().pk
    urls = ["/admin/webhooks_app/", list_url("endpoint"), page_url("endpoint", pk), settings_url(pk)]
    for url in (*urls, verb_url(pk, "recover"), f"{list_url('endpoint')}customer/"):
        assert list_assets_without_nonce(admin_client.get(url)) == [], url


@pytest.mark.parametrize("is_enforced", [True, False])
def test_catalog_has_the_nonce_and_is_not_cached(csp, client, settings, is_enforced):
    if not is_enforced:
        settings.SECURE_CSP_REPORT_ONLY = settings.SECURE_CSP
        settings.SECURE_CSP = {}
    for _ in range(2):
        response = client.get(CATALOG)
        assert list_assets_without_nonce(response, POLICY if is_enforced else f"{POLICY}-Report-Only") == []
        assert response["Cache-Control"] == "no-store"


def test_policy_without_a_nonce_changes_nothing(csp, customer, settings):
    settings.SECURE_CSP = {"default-src": csp.SELF, "upgrade-insecure-requests": True, "img-src": None}
    for url in ("/portal/add/", CATALOG):
        response = customer.get(url)
        assert "nonce" not in response.text + response[POLICY]
    assert response["Cache-Control"] == "public, max-age=300"


def list_warnings():
    return [message.hint for message in check_settings() if message.id == "webhooks_app.W024"]


def test_nonce_without_the_middleware_is_reported(csp, customer, settings):
    settings.MIDDLEWARE = [name for name in settings.MIDDLEWARE if name != DJANGO_MIDDLEWARE]
    assert list_warnings() == []
    set_portal_policy(settings, {"script-src": [csp.NONCE]})
    assert list_warnings() == [f'Add "{DJANGO_MIDDLEWARE}" to MIDDLEWARE.']
    customer.handler.load_middleware()
    assert customer.get("/portal/")[POLICY].endswith("; script-src 'self'")


def test_middleware_can_be_a_subclass(csp, settings, monkeypatch):
    set_portal_policy(settings, {"script-src": [csp.NONCE]})
    assert list_warnings() == []
    monkeypatch.setitem(globals(), "Subclass", type("Subclass", (import_string(DJANGO_MIDDLEWARE),), {}))
    settings.MIDDLEWARE = ["absent.Middleware", f"{__name__}.Subclass"]
    assert list_warnings() == []
