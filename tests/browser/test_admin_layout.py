"""The admin's lists and action pages work with Django's theme and with django-unfold."""

import os
import subprocess
import sys

import pytest
from django.apps import apps
from django.utils import timezone
from playwright.sync_api import expect

from tests.browser.inspector import MEASURE_OVERFLOW, PICTURES
from tests.browser.scene import BROKEN
from tests.support.actions.builders import make_event
from tests.support.pages import rows
from tests.support.pages.admin import list_url, settings_url, verb_url
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import Delivery, Job


@pytest.fixture
def page(inspector, admin_client, live_server):
    cookie = {"name": "sessionid", "value": admin_client.cookies["sessionid"].value, "url": live_server.url}
    inspector.page.context.add_cookies([cookie])
    return inspector.page


def test_select_all_and_recovery_form(scene, page, settings):
    settings.LANGUAGE_CODE = "de"
    theme = "unfold" if apps.is_installed("unfold") else "django"
    endpoint = scene.webhook("acme", "Order sync")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2, 3)
    page.goto(verb_url(endpoint.pk, "recover"))
    (PICTURES / f"{theme}-recover.png").write_bytes(page.screenshot(full_page=True))
    expect(page.locator("#content h1")).to_contain_text("Recover")
    expect(page.get_by_label("Since")).to_have_css("border-top-width", "1px")
    expect(page.get_by_role("button", name="Count", exact=True)).not_to_have_css(
        "background-color", "rgba(0, 0, 0, 0)"
    )
    page.get_by_label("Since").fill("2026-01-02T03:04")
    for button in ("Count", "Back"):
        page.get_by_role("button", name=button, exact=True).click()
    expect(page.get_by_label("Since")).to_have_value("2026-01-02T03:04")

    page.goto(list_url("endpoint") + "customer/?tenant=acme")
    (PICTURES / f"{theme}-customer.png").write_bytes(page.screenshot(full_page=True))
    expect(page.get_by_role("link", name="Recover 3")).to_be_visible()

    page.goto(list_url("delivery") + "?since=1d")
    page.get_by_label("Select all deliveries").check()
    (PICTURES / f"{theme}-deliveries.png").write_bytes(page.screenshot())
    expect(page.locator(".action-counter")).to_have_text("3 of 3 selected")
    page.locator("select[name=action]").select_option("send_again")
    page.locator("button[name=index]").click()
    expect(page.locator("body")).to_contain_text("3 queued.")
    assert Delivery.objects.filter(state="pending").count() == 3


def test_styles_apply_to_the_markup_of_this_django_version(scene, page):
    endpoint = scene.webhook("acme", "x" * 90)
    page.set_viewport_size({"width": 390, "height": 900})
    page.goto(verb_url(endpoint.pk, "recover"))
    (PICTURES / "long-title.png").write_bytes(page.screenshot(full_page=True))
    assert page.evaluate(MEASURE_OVERFLOW) == 0
    expect(page.locator("#content h1")).to_have_css("font-weight", "600")
    expect(page.get_by_role("link", name="Back")).to_have_css("text-decoration-line", "none")

    page.set_viewport_size({"width": 1280, "height": 900})
    page.goto(settings_url(endpoint.pk))
    (PICTURES / "long-title-settings.png").write_bytes(page.screenshot(full_page=True))
    left, right = (value.bounding_box() for value in page.locator(".form-multiline .readonly").all()[:2])
    assert right["x"] - (left["x"] + left["width"]) >= 20


def test_help_text_has_room(scene, page):
    page.goto(verb_url(scene.webhook("acme", "Order sync").pk, "rotate-secret"))
    (PICTURES / "help-text.png").write_bytes(page.screenshot(full_page=True))
    field = page.get_by_label("Overlap hours").bounding_box()
    text = page.locator(".form-row .help > div").first.bounding_box()
    assert text["y"] - (field["y"] + field["height"]) >= 4


def test_lists_fit_a_laptop(scene, page, configure):
    configure(INBOUND_SECRETS={"stripe": "whsec_test"})
    rows.inbound(
        event_id="evt_1NG8Du2eZvKYlo2CUI79vXWy",
        type="customer.subscription.updated",
        tenant_id="northwind-traders",
        error="OperationalError",
        attempts=3,
        next_at=timezone.now(),
    )
    page.set_viewport_size({"width": 1280, "height": 800})
    rows.entry()
    create_api_key(rows.OPERATOR, name="Nightly sync", scope="tenant", scope_id="acme")
    endpoint = scene.webhook("acme", "Order sync")
    recover(rows.OPERATOR, endpoint, since=endpoint.created_at)
    for model in ("inboundevent", "outboxentry", "apikey", "job"):
        page.goto(list_url(model))
        (PICTURES / f"{model}-laptop.png").write_bytes(page.screenshot())
        assert page.locator(".results").evaluate("box => box.scrollWidth - box.clientWidth") == 0, model


@pytest.mark.usefixtures("browser")
def test_unfold():
    """Repeat the test above in a new process, because the admin chooses its base class at import time."""
    environment = {name: value for name, value in os.environ.items() if "TEST_" not in name}
    test = f"{__file__}::{test_select_all_and_recovery_form.__name__}"
    command = [sys.executable, "-m", "pytest", "-m", "browser", "--ds=tests.browser.unfold_settings", test]
    result = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_attempt_columns_fit_on_a_laptop_screen(scene, page, inspector):
    scene.webhook("acme", "Order sync")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1)
    page.goto(list_url("attempt"))
    inspector.check("attempts")
    assert page.locator(".results").evaluate("list => list.scrollWidth - list.clientWidth") == 0


def test_payloads_are_erased_after_their_count(scene, page, inspector):
    for number in "123":
        make_event(owner_kind="order", owner_id=number)
    page.goto(list_url("event"))
    inspector.check("events-to-erase")
    page.get_by_role("link", name="Erase payloads").click()
    page.get_by_label("Owners").fill("order/1\norder/2")
    inspector.check("erasure")
    page.get_by_role("button", name="Count").click()
    page.get_by_role("button", name="Back").click()
    expect(page.get_by_label("Owners")).to_have_value("order/1\norder/2")
    page.get_by_role("button", name="Count").click()
    expect(page.locator("body")).to_contain_text("Payloads to erase: 2.")
    inspector.check("erasure-count")
    page.get_by_role("button", name="Erase", exact=True).click()
    expect(page.locator("body")).to_contain_text("The job has started")
    assert Job.objects.get().params["owners"] == [["order", "1"], ["order", "2"]]


def test_tenant_is_removed_after_confirmation(scene, page, inspector):
    endpoint = scene.webhook("acme", "Order sync")
    page.goto(list_url("tenant"))
    inspector.check("tenants")
    page.get_by_role("link", name="Remove a tenant's data").click()
    page.get_by_label("Tenant ID:", exact=True).fill("acme")
    page.get_by_label("Tenant ID again").fill("acme")
    inspector.check("tenant-removal")
    page.get_by_role("button", name="Count").click()
    expect(page.locator("body")).to_contain_text("Endpoints to delete: 1.")
    inspector.check("tenant-removal-counts")
    page.get_by_role("button", name="Remove", exact=True).click()
    expect(page.locator("body")).to_contain_text("The job has started")
    endpoint.refresh_from_db()
    assert endpoint.deleted_at is not None
