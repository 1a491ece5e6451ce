"""Used links, missing cookies and session checks. `tests/browser` covers the scripts that rely on them."""

import pytest
from django.contrib.sessions.models import Session
from django.test import Client
from django.utils import timezone

from webhooks_app import create_portal_link
from webhooks_app.models import ApiKey

FRAMED = {"Sec-Fetch-Dest": "iframe"}
CHECK = {"Webhooks-Refresh": "session"}


def get_state(response):
    if response.status_code == 200:
        return "active"
    assert response.status_code == 403
    assert "Account:" not in response.text
    [state] = [name for name in ("ended", "no-cookie") if f"data-{name}" in response.text]
    return state


@pytest.mark.parametrize("headers", [{}, FRAMED])
def test_used_link_leads_only_to_its_own_session(headers):
    url = create_portal_link("acme", page="security/").url
    owner = Client(headers=headers)
    for _ in range(2):
        page = owner.get(url, follow=True)
        assert (page.request["PATH_INFO"], get_state(page)) == ("/portal/security/", "active")

    other_account = Client(headers=headers)
    other_account.get(create_portal_link("birch").url)
    wrong_secret = Client(headers=headers)
    wrong_secret.cookies["webhooks_portal"] = "x" * 43 + owner.cookies["webhooks_portal"].value[43:]
    for client in (Client(headers=headers), other_account, wrong_secret):
        response = client.get(url)
        assert get_state(response) == "ended"
        assert "webhooks_portal" not in response.cookies
    assert get_state(wrong_secret.get(f"{url}&cookie_test=1")) == "ended"
    assert get_state(Client(headers=headers).get(f"{url}&cookie_test=1")) == "no-cookie"
    assert "Account: birch" in other_account.get(f"{url}&cookie_test=1", follow=True).text

    ApiKey.objects.update(revoked_at=timezone.now())
    for address in (url, f"{url}&cookie_test=1"):
        assert get_state(owner.get(address)) == "ended"


@pytest.mark.parametrize(("old_tenant", "state"), [("acme", "active"), ("birch", "no-cookie")])
def test_old_cookie_passes_the_test_only_for_the_same_account(old_tenant, state):
    """The browser rejects the new cookie, but sends one that it got in a tab of its own."""
    browser = Client(headers=FRAMED)
    browser.get(create_portal_link(old_tenant).url)
    location = Client(headers=FRAMED).get(create_portal_link("acme").url).url
    assert get_state(browser.get(location, follow=True)) == state


@pytest.mark.parametrize("is_secure", [False, True])
@pytest.mark.parametrize(("query", "headers"), [({}, FRAMED), ({"framed": "1"}, {})])
def test_rejected_cookie_is_explained(query, headers, is_secure, caplog):
    """Browsers send no Fetch Metadata over plain HTTP, so the element also marks its link."""
    location = Client().get(create_portal_link("acme").url, {**query, "lang": "ar"}, headers=headers).url
    page = Client().get(location, headers=headers, secure=is_secure)
    assert get_state(page) == "no-cookie"
    assert 'dir="rtl"' in page.text
    for text in (page.text, caplog.text):
        assert ("SECURE_PROXY_SSL_HEADER" in text) is not is_secure


def test_frame_without_a_cookie_does_not_claim_that_a_link_expired():
    assert get_state(Client().get("/portal/", headers=FRAMED)) == "no-cookie"


@pytest.mark.parametrize("cookie", ["{}", "{}.de"])
def test_cookie_of_an_earlier_release_keeps_its_session(cookie):
    client = Client()
    client.get(create_portal_link("acme").url)
    client.cookies["webhooks_portal"] = cookie.format(client.cookies["webhooks_portal"].value[:43])
    page = client.get("/portal/")
    assert get_state(page) == "active"
    assert ('lang="de"' in page.text) is cookie.endswith("de")


def test_login_from_a_used_link_leads_to_the_portal():
    assert Client().get("/portal/enter/used/").context["login_url"].endswith("?next=/portal/")


@pytest.mark.parametrize("path", ["/portal/", "/portal/security/", "/portal/whk_missing/delete/"])
def test_session_check(path):
    client = Client()
    client.get(create_portal_link("acme").url)
    assert client.get(path, headers=CHECK).status_code == 204
    ApiKey.objects.update(expires_at=timezone.now())
    assert client.get(path, headers=CHECK).status_code == 205
    assert Client().get(path, headers=CHECK).status_code == 205


@pytest.mark.parametrize("username", ["jo@acme", "not-a-customer"])
def test_session_check_neither_ends_nor_extends_a_login(visitor, settings, username):
    settings.SESSION_SAVE_EVERY_REQUEST = True
    client = visitor(username)
    expiry = Session.objects.get().expire_date
    assert client.get("/portal/security/", headers=CHECK).status_code == 204
    assert Session.objects.get().expire_date == expiry


def test_only_development_pages_load_the_policy_hint(visitor, settings):
    client = visitor("jo@acme")
    production = client.get("/portal/")
    settings.DEBUG = True
    development = client.get("/portal/")
    assert "policy_hint.js" not in production.text
    assert "policy_hint.js" in development.text
    assert development["Content-Security-Policy"] == production["Content-Security-Policy"]
