"""A user has two tabs open, for different organizations."""

import pytest
from django.contrib.auth.models import User
from django.contrib.auth.views import LoginView
from django.urls import path
from playwright.sync_api import expect

from tests.support.pages import organizations
from webhooks_app import create_portal_link, endpoints
from webhooks_app.models import Endpoint

LOGIN_FORM = """<!doctype html><title>Log in</title>
<form method="post">{% csrf_token %}{{ form }}<button>Log in</button></form>"""


@pytest.fixture(autouse=True)
def _project(settings, scene, tmp_path):
    (tmp_path / "login.html").write_text(LOGIN_FORM)
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [tmp_path]}]
    login = LoginView.as_view(template_name="login.html", next_page="/switch/alpha/")
    settings.ROOT_URLCONF = (*organizations.urlpatterns, path("login/", login))
    settings.WEBHOOKS = {**settings.WEBHOOKS, **organizations.SETTINGS}
    User.objects.create_user("jo", password="secret")
    scene.work()


def log_in(page):
    page.goto("/login/")
    page.get_by_label("Username").fill("jo")
    page.get_by_label("Password").fill("secret")
    page.get_by_role("button").click()
    expect(page).to_have_title("Switched")


def fill_form(page, scene, slug):
    expect(page.get_by_text(f"Account: {slug}")).to_be_visible()
    page.get_by_role("link", name="Add endpoint").click()
    page.locator("[name=url]").fill(f"http://{slug}.e2e:{scene.receiver.port}/")
    page.get_by_label("Description").fill(f"Sync of {slug}")
    page.locator("[name=events][value='*']").check()


def submit(page):
    page.get_by_role("button", name="Add endpoint").click()


def expect_secret(page):
    expect(page.get_by_text("whsec_").first).to_be_visible()


def list_endpoints():
    return set(Endpoint.objects.values_list("tenant_id", "description"))


@pytest.mark.parametrize("has_login", [True, False])
def test_each_tab_keeps_the_organization_in_its_url(scene, inspector, has_login):
    tabs = {"alpha": inspector.page, "delta": inspector.page.context.new_page()}
    if has_login:
        log_in(inspector.page)
    for slug, page in tabs.items():
        link = create_portal_link(f"t-{slug}", permissions=["webhooks:manage"], account_name=slug)
        page.goto(f"/orgs/{slug}/portal/" if has_login else link.url)
        fill_form(page, scene, slug)
    for slug, page in tabs.items():
        submit(page)
        expect_secret(page)
        page.get_by_role("link", name="Endpoints", exact=True).click()
        expect(page).to_have_url(f"/orgs/{slug}/portal/")
        expect(page.get_by_role("link", name="Sync of")).to_have_text(f"Sync of {slug}")
        expect(page.get_by_text("switched")).to_have_count(0)
    assert list_endpoints() == {("t-alpha", "Sync of alpha"), ("t-delta", "Sync of delta")}


def test_form_waits_for_the_organization_in_the_session(scene, inspector):
    page = inspector.page
    other_tab = page.context.new_page()
    log_in(page)
    page.goto("/current/portal/")
    fill_form(page, scene, "alpha")

    other_tab.goto("/switch/delta/")
    submit(page)
    expect(page.get_by_role("heading", level=1)).to_have_text("Your session has changed")
    expect(page.get_by_text("Account: Delta")).to_be_visible()
    expect(page.get_by_text("Sync of alpha")).to_be_visible()
    assert list_endpoints() == set()
    inspector.check("portal-form-of-another-account")
    inspector.problems[:] = [problem for problem in inspector.problems if "status of 403" not in problem]

    # The login replaces both the session and the CSRF secret, and selects the first organization again.
    log_in(other_tab)
    page.reload()
    expect_secret(page)
    assert list_endpoints() == {("t-alpha", "Sync of alpha")}


def test_list_stops_updating_when_the_session_switches(scene, inspector):
    page = inspector.page
    scene.webhook("t-alpha", "Sync of alpha")
    scene.webhook("t-delta", "Sync of delta")
    log_in(page)
    page.goto("/current/portal/")
    page.context.new_page().goto("/switch/delta/")
    endpoints.pause(Endpoint.objects.get(tenant_id="t-alpha"))
    expect(page.get_by_text("This page no longer updates itself.")).to_be_visible()
    expect(page.get_by_role("link", name="Sync of")).to_have_text("Sync of alpha")
