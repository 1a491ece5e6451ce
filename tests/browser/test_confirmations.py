"""The pages that ask before a suspension, a revocation or the end of a secret's overlap."""

from playwright.sync_api import expect

from tests.support.pages.admin import list_url, page_url
from tests.support.pages.rows import OPERATOR
from webhooks_app import create_portal_link, endpoints
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import ApiKey, EndpointSecret, Partner, Tenant


def test_operator_confirms_each_step(scene, operator, inspector):
    endpoint = endpoints.create(scene.receiver.url("acme"), ["order.*"], tenant="acme").endpoint
    endpoints.rotate(endpoint)
    Partner.objects.create(id="umbrella")
    create_api_key(OPERATOR, name="Nightly sync", scope="tenant", scope_id="acme")
    page = inspector.page
    operator.opens_the_overview()
    operator.logs_in()

    operator.goes_to(f"{list_url('endpoint')}customer/?tenant=acme")
    operator.opens("Suspend")
    inspector.check("suspend")
    page.get_by_role("button", name="Suspend").click()
    operator.reads("The tenant is suspended.", "Resume")
    inspector.check("suspended-customer")
    operator.opens("Tenant settings")
    with page.expect_popup() as lookup:
        page.locator(".related-lookup").click()
    lookup.value.get_by_role("link", name="umbrella").click()
    expect(page.get_by_label("Partner")).to_have_value("umbrella")
    page.get_by_label("Requests per second").fill("5")
    Tenant.objects.update(rate_per_second=9)
    page.get_by_role("button", name="Save", exact=True).click()
    operator.reads("This setting was changed after you opened the page.")
    inspector.check("tenant-conflict")
    operator.goes_to(page_url("partner", "umbrella"))
    inspector.check("partner")

    operator.goes_to(page_url("endpoint", endpoint.pk))
    inspector.check("old-secret")
    operator.opens("Expire now")
    inspector.check("expire-secret")
    page.get_by_role("button", name="Expire now").click()
    operator.reads("The old secret has expired.")
    assert EndpointSecret.objects.count() == 1

    operator.goes_to(list_url("apikey"))
    page.locator("#action-toggle").check()
    page.locator("select[name=action]").select_option("revoke_selected")
    page.locator("button[name=index]").click()
    operator.reads("Nightly sync", "You cannot undo this.")
    inspector.check("revoke")
    page.get_by_role("button", name="Revoke 1").click()
    operator.reads("Action completed for 1 item.")
    assert ApiKey.objects.get().revoked_at


def test_customer_expires_the_old_secret(scene, inspector, settings, live_server):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": live_server.url}
    endpoint = scene.webhook("acme", "Order sync")
    endpoints.rotate(endpoint)
    page = inspector.page
    link = create_portal_link("acme", permissions=["webhooks:manage"], page=f"{endpoint.public_id}/settings/")
    page.goto(link.url)
    expire = page.get_by_role("link", name="Expire now")
    expect(expire).to_be_visible()
    inspector.check("portal-old-secret")
    expire.click()
    inspector.check("portal-expire-secret")
    page.get_by_role("button", name="Expire now").click()
    expect(page.get_by_role("main")).to_contain_text("The old secret has expired.")
    assert EndpointSecret.objects.count() == 1
