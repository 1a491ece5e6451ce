"""Pages show progress without a reload, and leave the user's focus, selection and input alone."""

import pytest
from django.contrib.sessions.models import Session
from playwright.sync_api import expect

from tests.browser.scene import BROKEN, HEALTHY, OPERATOR
from tests.support.actions.jobs import one_batch
from tests.support.pages.admin import page_url
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.actions.jobs.recover import recover

from .customer import Customer

# Replaces the timer of live.js, so that a test decides when the page polls.
MANUAL_TIMER = """{
  const { setTimeout: start, clearTimeout: stop } = window;
  const isPoll = () => /live\\.\\w+\\.js/.test(new Error().stack);
  window.setTimeout = (run, ...rest) => isPoll() ? void (window.nextPoll = run) : start(run, ...rest);
  window.clearTimeout = (timer) => isPoll() ? void (window.nextPoll = null) : stop(timer);
}"""
SET_HIDDEN = """value => {
  Object.defineProperty(document, "hidden", { value, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""


def poll(page):
    page.wait_for_function("() => window.nextPoll")
    page.evaluate("() => { const run = nextPoll; nextPoll = null; return run(); }")


def is_polling(page):
    return page.evaluate("Boolean(window.nextPoll)")


@pytest.fixture
def customer(inspector, live_server, settings, scene):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    return Customer(inspector.page, live_server.url)


@pytest.fixture
def endpoint(scene):
    """An endpoint that missed three events and works again."""
    endpoint = scene.webhook("acme", "Orders")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2, 3)
    scene.set_response("acme", HEALTHY)
    scene.orders("acme", 4)
    return endpoint


def test_one_button_recovers_and_the_page_follows(scene, inspector, customer, endpoint):
    page = customer.page
    page.goto(f"/portal/{endpoint.public_id}/")
    customer.reads("3 events were missed.", "order 4", "500 Internal Server Error")
    inspector.check("live-endpoint")
    customer.presses("Recover 3")
    customer.reads("Recovering 3 events", "0 of 3 queued")
    inspector.check("live-recovering")
    page.get_by_role("button", name="Cancel recovery").focus()
    scene.work()
    expect(page.get_by_role("heading", level=1)).to_have_text(
        "Recovery finished", timeout=TIMEOUT_SECONDS * 1000
    )
    customer.reads("3 of 3 delivered")
    assert page.evaluate("document.activeElement.id") == "wh-progress"
    inspector.check("live-recovered")
    customer.presses("View endpoint")
    customer.reads("order 1")
    expect(page.get_by_role("main")).not_to_contain_text("were missed")


def test_admin_job_page_stops_polling_when_finished(scene, inspector, admin_client, live_server, endpoint):
    page = inspector.page
    page.add_init_script(MANUAL_TIMER)
    session = admin_client.cookies["sessionid"].value
    page.context.add_cookies([{"name": "sessionid", "value": session, "url": live_server.url}])
    page.goto(page_url("job", recover(OPERATOR, endpoint, since=endpoint.created_at).pk))
    poll(page)
    expect(page.get_by_role("status")).to_contain_text("0 of 3 queued")
    scene.work()
    poll(page)
    expect(page.get_by_role("status")).to_contain_text("3 of 3 delivered")
    assert not is_polling(page)


def test_endpoint_list_follows_a_failure_and_its_end(scene, inspector, customer, endpoint):
    page = customer.page
    page.add_init_script(MANUAL_TIMER)
    scene.webhook("acme", "Warehouse")
    page.goto("/portal/")
    link = page.get_by_role("link", name="Warehouse")
    link.focus()
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 5)
    poll(page)
    customer.reads("has been failing since", "4 missed")
    expect(link).to_be_focused()
    page.reload()  # The inspector would take the new banner for a layout shift during loading.
    inspector.check("live-endpoints")
    scene.set_response("acme", HEALTHY)
    scene.orders("acme", 6)
    poll(page)
    expect(page.get_by_text("Working", exact=True)).to_have_count(2)
    expect(page.get_by_text("has been failing since")).to_have_count(0)


def test_list_keeps_input_focus_and_selection(scene, customer, endpoint):
    page = customer.page
    page.add_init_script(MANUAL_TIMER)
    page.goto(f"/portal/{endpoint.public_id}/")
    rows = page.locator("tbody tr")
    page.get_by_label("Search deliveries").fill("typed")
    oldest = rows.last.get_by_role("link")
    oldest.focus()
    scene.orders("acme", 5)
    poll(page)
    expect(rows).to_have_count(5)
    expect(rows.first).to_contain_text("order 5")
    expect(oldest).to_be_focused()
    expect(page.get_by_label("Search deliveries")).to_have_value("typed")

    scene.orders("acme", 6)
    customer.presses("Select all")
    poll(page)
    expect(page.locator("tbody :checked")).to_have_count(5)
    expect(rows).to_have_count(5)
    customer.presses("Select all")
    rows.last.select_text()
    poll(page)
    expect(rows).to_have_count(5)
    page.evaluate("getSelection().removeAllRanges()")
    poll(page)
    expect(rows).to_have_count(6)

    page.evaluate(SET_HIDDEN, True)
    assert not is_polling(page)
    page.evaluate(SET_HIDDEN, False)
    assert is_polling(page)
    Session.objects.all().delete()
    scene.orders("acme", 7)
    poll(page)
    expect(page.get_by_text("This page no longer updates itself.")).to_be_visible()
    expect(rows).to_have_count(6)
    assert not is_polling(page)


def test_tabs_keep_the_header_and_the_menu_explains_its_actions(inspector, customer, endpoint):
    page = customer.page
    rotate_secret(OPERATOR, endpoint, overlap_hours=24)
    page.goto(f"/portal/{endpoint.public_id}/")
    for tab, text in (
        ("Missed events", "order 3"),
        ("Settings", "old secret expires"),
        ("Activity", "25.0%"),
    ):
        customer.presses(tab)
        customer.reads(text)
        expect(page.get_by_role("heading", level=1)).to_have_text("Orders")
        expect(page.locator(".wh-tabs [aria-current]")).to_have_text(tab)
    inspector.check("live-activity")
    page.get_by_text("Actions", exact=True).click()
    inspector.check("live-menu")
    page.keyboard.press("Escape")
    expect(page.get_by_text("Hold new events")).to_be_hidden()
    page.get_by_text("Actions", exact=True).click()
    page.get_by_text("Hold new events").click()
    customer.reads("Paused since")


def test_a_test_event_shows_that_it_is_being_sent(customer, endpoint):
    page = customer.page
    page.goto(f"/portal/{endpoint.public_id}/")
    # This listener runs after the portal's own, and keeps the page as it is while a slow receiver responds.
    page.evaluate("addEventListener('submit', event => event.preventDefault())")
    customer.presses("Send test event")
    expect(page.locator("form[aria-busy]")).to_have_text("Sending…")


def test_a_resend_and_a_retest_show_that_they_are_being_sent(scene, customer, endpoint):
    page = customer.page
    scene.set_response("acme", BROKEN)
    for path, button in (
        (f"deliveries/{endpoint.deliveries.first().public_id}/", "Resend"),
        (f"tests/{send_test(OPERATOR, endpoint).public_id}/", "Test again"),
    ):
        page.goto(f"/portal/{path}")
        page.evaluate("addEventListener('submit', event => event.preventDefault())")
        customer.presses(button)
        expect(page.locator("form[aria-busy]")).to_have_text("Sending…")


def test_buttons_that_scripts_show_do_not_move_the_page(customer, endpoint):
    page = customer.page
    measure = "[...document.querySelectorAll('pre, .wh-btn')].map(node => [node.offsetLeft, node.offsetTop])"

    def measure_pages():
        for path in ("security/", "deliveries/"):
            page.goto(f"/portal/{path}")
            yield page.evaluate(measure)

    with_scripts = list(measure_pages())
    page.route("**/*.js", lambda route: route.fulfill(content_type="text/javascript", body=""))
    assert list(measure_pages()) == with_scripts


def test_a_canceled_recovery_of_a_paused_endpoint(
    inspector, customer, admin_client, live_server, endpoint, monkeypatch
):
    monkeypatch.setattr("webhooks_app.actions.jobs.recover.BATCH_SIZE", 2)
    pause(OPERATOR, endpoint)
    job = one_batch(recover(OPERATOR, endpoint, since=endpoint.created_at))
    page = customer.page
    page.goto(f"/portal/recoveries/{job.public_id}/")
    customer.reads("2 of 3 queued", "held until it is resumed")
    page.get_by_role("button", name="Cancel recovery").click()
    customer.reads("Recovery canceled", "0 of 2 delivered", "Remaining: 1.", "held until it is resumed")
    inspector.check("recovery-canceled")

    session = admin_client.cookies["sessionid"].value
    page.context.add_cookies([{"name": "sessionid", "value": session, "url": live_server.url}])
    page.goto(page_url("job", job.pk))
    expect(page.locator("#wh-progress")).to_contain_text("Remaining: 1.")
    inspector.check("job-canceled")
