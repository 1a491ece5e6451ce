"""The guard against a second click lets a site's ordinary submissions through."""

import pytest
from django.contrib import admin
from django.contrib.auth.models import User
from django.http import HttpResponse
from playwright.sync_api import expect

from tests.browser.customer import Customer, catalog
from tests.support.pages.admin import list_url
from webhooks_app.models import Endpoint

__all__ = ["catalog"]

MARK_AS_BUSY = "document.addEventListener('submit', (event) => { event.target.ariaBusy = 'true'; })"


@pytest.fixture
def tab(browser, scene, live_server):
    User.objects.create_superuser("jo@acme")
    with browser.new_context(base_url=live_server.url) as context:
        page = Customer(context.new_page(), live_server.url).page
        page.goto("/portal/security/")
        yield page


@pytest.mark.parametrize("site", ["sets aria-busy", "loads the script twice"])
def test_form_is_submitted(tab, scene, site):
    endpoint = scene.webhook("acme", "Order sync")
    tab.goto(f"/portal/{endpoint.public_id}/delete/")
    if site == "sets aria-busy":
        tab.evaluate(MARK_AS_BUSY)
    else:
        tab.add_script_tag(url="/static/webhooks_app/busy.js")
    tab.click("form[action$='delete/'] button")
    expect(tab).to_have_url("/portal/?done=deleted")


def test_list_action_follows_one_that_stays_on_the_page(tab, scene, monkeypatch):
    exports = []

    def export(model_admin, request, queryset):
        exports.append(queryset.count())
        return HttpResponse("id", headers={"Content-Disposition": "attachment"})

    monkeypatch.setattr(admin.site.get_model_admin(Endpoint), "actions", [export])
    scene.webhook("acme", "Order sync")
    tab.goto(list_url("endpoint"))
    tab.check("#action-toggle")
    tab.select_option("[name=action]", "export")
    for _ in range(2):
        with tab.expect_download():
            tab.click("button[name=index]")
    assert exports == [1, 1]
