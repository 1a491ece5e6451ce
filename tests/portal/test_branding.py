"""A project gives the portal its own names, layout and content security policy."""

import pytest
from django.test import Client

from tests.portal.layouts import TEMPLATES, override_templates, use_site_layout, use_templates
from tests.support.api import rows
from webhooks_app import Actor, __version__, conf, create_portal_link

from .editing import portal, receiver, sent_headers
from .links import enter, link, service

__all__ = ["portal", "receiver", "service"]

FRAMED = {"Sec-Fetch-Dest": "iframe"}


def list_pages():
    prefix = rows.endpoint("acme").public_id
    pages = ["", "add/", "deliveries/", "events/", "security/", "whk_missing/"]
    pages += [f"{prefix}/{page}" for page in ("", "settings/", "secret/", "recover/", "replay/", "missed/")]
    return [f"/portal/{page}" for page in pages]


def test_every_page_appears_in_the_documented_layout(portal, settings, tmp_path):
    use_site_layout(settings, tmp_path)
    for path in list_pages():
        page = portal.client.get(path).text
        head, _, body = page.partition("<body>")
        assert "| Shop</title>" in head
        assert "parts.css" in head
        for text in ("Shop menu for jo@acme", "Account: acme", "<h1", "Shop footer.", "dataset.shop"):
            assert body.count(text) == 1, (path, text)
    assert "Shop" not in portal.client.get("/portal/", headers=FRAMED).text


@pytest.mark.slow
def test_copy_of_the_base_template_works(portal, settings):
    use_templates(settings, TEMPLATES / "copied_base")
    for path in list_pages():
        page = portal.client.get(path).text
        assert [page.count(text) for text in ("<html", "Account: acme", "<h1")] == [1, 1, 1], path
    assert "form.js" in portal.client.get("/portal/add/").text
    assert "whsec_" in portal.add().text


@pytest.mark.parametrize(
    "templates",
    [
        {"portal/theme.html": "Mine"},
        {"portal/base.html": "Mine {{ account_name }} {{ notice }} {% block main %}{% endblock %}"},
        {
            "portal/base.html": '{% extends "webhooks_app/portal/base.html" %}'
            "{% block menu %}{{ block.super }}Mine{% endblock %}"
        },
        {"verification/v1.py.txt": "Mine"},
    ],
)
def test_documented_overrides_work(portal, settings, tmp_path, templates):
    override_templates(settings, tmp_path, templates)
    page = portal.client.get("/portal/security/?done=saved").text
    assert [text for text in ("Mine", "acme", "Saved.", "<h1>Security") if text not in page] == []


def test_product_name_and_back_link(portal, configure):
    assert "Back to" not in portal.client.get("/portal/").text
    configure(PRODUCT_NAME="A&B <Pay>", PORTAL_BACK_URL="/account/?a&b")
    page = portal.client.get("/portal/").text
    assert "· A&amp;B &lt;Pay&gt;</title>" in page
    assert '<a href="/account/?a&amp;b">Back to A&amp;B &lt;Pay&gt;</a>' in page
    assert "Back to" not in portal.client.get("/portal/", headers=FRAMED).text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "user_agent"),
    [
        (None, f"django-webhooks-app/{__version__}"),
        ("Acme Pay", "Acme-Pay-Webhooks/1.0"),
        ("Acme webhooks", "Acme-webhooks/1.0"),
        ("Grüße & Işık™\r\n(shop.io)", "Grusse-Isik-shop.io-Webhooks/1.0"),
        ("متجر", "Webhooks/1.0"),
    ],
)
def test_product_name_is_the_user_agent(portal, receiver, configure, name, user_agent):
    configure(PRODUCT_NAME=name)
    portal.add(url=receiver.url("acme"))
    assert sent_headers(receiver)["user-agent"] == user_agent


def resolve_named_actor(request):
    return Actor("user", "1", "tenant", "1234", permissions={"webhooks:read"}, account_name="<Birch> & Co")


def test_account_name_replaces_the_id(service, configure):
    for url in (
        link(service, account_name="<Birch> & Co"),
        create_portal_link(partner="1234", account_name=" <Birch> & Co\n").url,
    ):
        assert "Account: &lt;Birch&gt; &amp; Co<" in enter(url)[1].text
    assert f"Account: a: {'b' * 86}…<" in enter(link(service, account_name="a: " + "b" * 200))[1].text
    assert "Account: acme<" in enter(link(service, account_name=""))[1].text
    assert (
        "Account: a\\u0000\\ud800<" in enter(create_portal_link("a", account_name="a\x00\ud800").url)[1].text
    )
    configure(ACTOR_RESOLVER=f"{__name__}.resolve_named_actor")
    assert "Account: &lt;Birch&gt; &amp; Co<" in Client().get("/portal/").text


def test_additions_to_the_policy_keep_the_portals_sources(portal, configure):
    default = "base-uri 'none'; form-action 'self'; frame-ancestors 'self'"
    policy = portal.client.get("/portal/")["Content-Security-Policy"]
    assert policy == f"default-src 'self'; img-src 'self' data:; {default}"
    extra = {"default-src": ["a.test"], "script-src": ["'unsafe-inline'"], "script-src-elem": ["b.test"]}
    configure(PORTAL_CSP=extra)
    assert portal.client.get("/portal/")["Content-Security-Policy"] == (
        f"default-src 'self' a.test; img-src 'self' a.test data:; {default}; "
        "script-src 'self' a.test 'unsafe-inline'; script-src-elem 'self' a.test 'unsafe-inline' b.test"
    )


def test_policy_can_be_left_to_the_project(portal, configure):
    configure(PORTAL_CSP=None)
    response = portal.client.get("/portal/")
    assert response["Content-Security-Policy"] == "default-src 'self'"  # The test project's middleware.
    assert response["X-Frame-Options"] == "SAMEORIGIN"
    assert "frame-ancestors" in portal.client.get("/portal/", headers=FRAMED)["Content-Security-Policy"]


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("PORTAL_CSP", "script-src *", "must be a dict"),
        ("PORTAL_CSP", {"script_src": ["a.test"]}, "'script_src', which is not one of"),
        ("PORTAL_CSP", {"script-src": "a.test"}, "list of sources"),
        ("PORTAL_CSP", {"script-src": ["a.test; frame-ancestors *"]}, "not a single source"),
        ("PORTAL_CSP", {"script-src": ["unsafe-inline"]}, "'unsafe-inline'"),
        ("PORTAL_CSP", {"frame-ancestors": ["*"]}, "PORTAL_ORIGINS"),
        ("PORTAL_BACK_URL", "javascript:alert(1)", "must be a path"),
        ("PRODUCT_NAME", " ", "non-empty"),
        ("PORTAL_FORMATS", [], "at least one"),
    ],
)
def test_invalid_settings_are_explained(configure, name, value, message):
    configure(**{name: value})
    [problem] = conf.load()[1]
    assert problem.key == name
    assert message in problem.message
