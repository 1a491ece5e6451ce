"""The states of an embedded portal, on another site and behind a proxy that terminates TLS."""

import os
from contextlib import contextmanager

import pytest
from django.utils import timezone
from playwright.sync_api import expect

from tests.browser.chromium import find_browser
from tests.browser.hosting import serve_sites, write_preferences
from tests.browser.inspector import Inspector
from tests.portal.layouts import TEMPLATES, use_templates
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import ApiKey

EXPIRED = "Your link has expired"
NO_COOKIE = "The portal cannot keep your session"
WHITE = "rgb(255, 255, 255)"
BLACK = "rgb(19, 20, 23)"
# Records the colors at the moment when the page gets a body, before which nothing can be painted.
RECORD_FIRST_COLORS = """new MutationObserver((_, observer) => {
  if (!document.body) return;
  observer.disconnect();
  const style = getComputedStyle(document.documentElement);
  window.firstColors = [style.backgroundColor, style.getPropertyValue("--wh-accent")];
}).observe(document, {childList: true, subtree: true})"""


class Shop:
    """A page object for the site that embeds the portal."""

    def __init__(self, context, sites):
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        self.sites = sites
        self.page = context.new_page()
        self.portal = self.page.frame_locator("iframe")

    def open(self, attributes="", **options):
        self.sites.embed(attributes, **options)
        self.page.goto(self.sites.shop)

    def shows(self, heading):
        """Wait until the page has loaded, and the shop has received everything that the page has posted."""
        expect(self.portal.get_by_role("heading", level=1)).to_have_text(heading)
        self.frame.wait_for_load_state()
        self.page.evaluate("window.flushed = false; onmessage = ({data}) => flushed ||= data === 'flush'; 0")
        self.frame.evaluate("parent.postMessage('flush', '*')")
        self.page.wait_for_function("flushed")

    @property
    def frame(self):
        return self.page.locator("iframe").element_handle().content_frame()

    def count_endings(self):
        return self.page.evaluate("endings")

    def reattach(self):
        self.page.evaluate("portal.remove()")
        self.page.evaluate("document.body.append(portal)")

    def return_to_tab(self):
        self.frame.evaluate("document.dispatchEvent(new Event('visibilitychange'))")


@pytest.fixture
def sites(live_server, scene, settings):
    scene.work()
    settings.SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
    with serve_sites(live_server.url) as sites:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_ORIGINS": [sites.shop]}
        yield sites


@pytest.fixture
def shop(browser, sites):
    with browser.new_context(ignore_https_errors=True) as context:
        yield Shop(context, sites)


@contextmanager
def launch_with(preferences, browser, sites, profile):
    """Start another Chromium with these privacy settings."""
    write_preferences(profile, preferences)
    with browser.browser_type.launch_persistent_context(
        profile, executable_path=find_browser(), chromium_sandbox=os.geteuid() != 0, ignore_https_errors=True
    ) as context:
        yield Shop(context, sites)


@contextmanager
def inspect(shop, name):
    """Check the layout and accessibility of the page that the block opens, and save its screenshots."""
    inspector = Inspector(shop.page, shop.sites.portal, shop.sites.shop)
    yield
    inspector.check(f"frame-{name}")
    assert [problem for problem in inspector.problems if "status of 403" not in problem] == []


def revoke_session():
    """Revoke the link that the shop opened first."""
    ApiKey.objects.filter(pk=ApiKey.objects.latest("pk").pk).update(revoked_at=timezone.now())


def test_session_survives_detaching_and_the_back_button(shop):
    with inspect(shop, "active"):
        shop.open()
        shop.shows("Endpoints")
    shop.reattach()
    shop.shows("Endpoints")
    shop.portal.get_by_role("link", name="Security").click()
    shop.shows("Security")
    shop.page.evaluate("history.back()")
    shop.shows("Endpoints")
    assert shop.count_endings() == 0
    shop.page.goto(f"{shop.sites.shop}/other")
    shop.page.go_back()
    shop.shows("Endpoints")
    assert shop.count_endings() == 0


def test_link_is_not_lost_if_the_element_is_moved_at_once(shop):
    shop.open()
    shop.shows("Endpoints")
    requests = []
    shop.page.on("request", lambda request: requests.append(request))
    move = "link => { portal.setAttribute('src', link); document.body.prepend(portal) }"
    shop.page.evaluate(move, shop.sites.links.pop())
    shop.shows("Endpoints")
    assert len([each for each in requests if "/enter/" in each.url and not each.redirected_from]) == 1


@pytest.mark.parametrize("path", ["security/", "add/#events", "{endpoint}/"])
def test_ended_session_is_reported_once_without_a_click(shop, scene, path):
    endpoint = scene.webhook("acme", "Order sync")
    shop.page.clock.install()
    shop.open(f'page="{path.format(endpoint=endpoint.public_id)}"')
    expect(shop.portal.get_by_text("Account: acme")).to_be_visible()
    shop.frame.wait_for_load_state()
    revoke_session()
    shop.page.clock.fast_forward(15_000)
    shop.shows(EXPIRED)
    assert shop.count_endings() == 1
    shop.reattach()
    shop.shows(EXPIRED)
    assert shop.count_endings() == 1


def test_ended_session_waits_for_unsaved_input_and_a_new_link_restores_it(shop):
    shop.open('page="add/"', renew=True)
    shop.shows("Add endpoint")
    shop.portal.get_by_label("Description").fill("Order sync")
    revoke_session()
    with shop.page.expect_response(lambda response: response.status == 205):
        shop.return_to_tab()
    shop.portal.get_by_label("Endpoint URL").fill("https://acme.e2e/")
    assert shop.count_endings() == 0
    shop.portal.get_by_role("button", name="Add endpoint").click()
    expect(shop.portal.get_by_role("status")).to_contain_text("Your unsaved input was restored")
    expect(shop.portal.get_by_label("Description")).to_have_value("Order sync")
    assert (shop.count_endings(), shop.sites.renewals) == (1, 1)

    ApiKey.objects.update(revoked_at=timezone.now())
    shop.sites.links.append(shop.sites.create_link())
    shop.portal.get_by_role("link", name="Security").click()
    shop.page.wait_for_function("endings === 2")
    expect(shop.portal.get_by_text("Account: acme")).to_be_visible()


def test_used_link_gives_nothing_to_another_browser(shop, browser):
    shop.open()
    shop.shows("Endpoints")
    with browser.new_context(ignore_https_errors=True) as context:
        other = Shop(context, shop.sites)
        with inspect(other, "ended"):
            other.page.goto(shop.sites.shop)
            other.shows(EXPIRED)
        assert other.count_endings() == 1
        assert context.cookies() == []


def test_deleted_cookie_is_replaced_with_one_new_link(shop):
    shop.open('page="security/"', renew=True)
    shop.shows("Security")
    shop.page.context.clear_cookies()
    shop.return_to_tab()
    shop.page.wait_for_function("endings === 1")
    shop.shows("Security")
    assert (shop.count_endings(), shop.sites.renewals, shop.page.evaluate("blocks")) == (1, 1, 0)


def renew(shop, action):
    """End the session, run the action, and wait until the portal has a new session."""
    endings = shop.count_endings()
    ApiKey.objects.update(revoked_at=timezone.now())
    shop.sites.links.append(shop.sites.create_link())
    action()
    shop.page.wait_for_function(f"endings === {endings + 1}")
    expect(shop.portal.get_by_text("Account: acme")).to_be_visible()


def test_renewal_and_reattaching_return_to_the_same_page(shop, scene):
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 4711, 4712)
    shop.open('page="deliveries/"', renew=True)
    shop.shows("Deliveries")
    search = shop.portal.get_by_role("searchbox")
    search.fill("4711")
    search.press("Enter")
    expect(shop.portal.get_by_text("order 4712")).to_be_hidden()
    shop.shows("Deliveries")
    renew(shop, shop.return_to_tab)
    expect(search).to_have_value("4711")

    renew(shop, shop.portal.get_by_role("link", name="Endpoints").click)
    shop.portal.get_by_role("link", name="Order sync").click()
    shop.shows("Order sync")
    # A button's address is not a page.
    renew(shop, shop.portal.get_by_role("button", name="Send test event").click)
    shop.shows("Order sync")
    shop.reattach()
    shop.shows("Order sync")
    expect(shop.portal.get_by_text("does not exist")).to_be_hidden()


@pytest.mark.parametrize(
    ("is_ended", "tenant_id", "page", "heading"),
    [
        (True, "birch", "", "Endpoints"),
        (True, "acme", "security/", "Security"),
        (False, "acme", "", "Endpoints"),
    ],
)
def test_link_that_is_not_a_renewal_opens_its_own_page(shop, scene, is_ended, tenant_id, page, heading):
    scene.webhook("acme", "Order sync")
    shop.open()
    shop.portal.get_by_role("link", name="Order sync").click()
    shop.shows("Order sync")
    if is_ended:
        revoke_session()
        shop.return_to_tab()
        shop.shows(EXPIRED)
    link = shop.sites.create_link(tenant_id) + (page and f"?next={page}")
    shop.page.evaluate("link => portal.setAttribute('src', link)", link)
    shop.shows(heading)


def assert_one_message(shop, cause):
    for _ in range(2):
        shop.shows(NO_COOKIE)
        expect(shop.portal.get_by_role("main")).to_contain_text(cause)
        assert (shop.count_endings(), shop.sites.renewals, shop.page.evaluate("blocks")) == (0, 0, 1)
        shop.reattach()
    shop.shows(NO_COOKIE)


@pytest.mark.parametrize("has_old_cookie", [False, True])
def test_proxy_without_the_ssl_header_setting(shop, settings, has_old_cookie):
    if has_old_cookie:
        shop.open()
        shop.shows("Endpoints")
        revoke_session()
    settings.SECURE_PROXY_SSL_HEADER = None
    shop.open(renew=True)
    assert_one_message(shop, "SECURE_PROXY_SSL_HEADER")
    if not has_old_cookie:
        with inspect(shop, "no-https"):
            shop.open()
            shop.shows(NO_COOKIE)


def test_cookie_of_another_account_does_not_pass_a_repeated_test(shop, settings):
    """Without the setting, the browser rejects the new cookie, but still sends the old one."""
    shop.sites.links.append(shop.sites.create_link("birch"))
    shop.open()
    shop.shows("Endpoints")
    settings.SECURE_PROXY_SSL_HEADER = None
    shop.open(renew=True)
    assert_one_message(shop, "SECURE_PROXY_SSL_HEADER")


def test_browser_that_blocks_third_party_cookies_keeps_the_partitioned_one(browser, sites, tmp_path):
    with launch_with({"cookie_controls_mode": 1}, browser, sites, tmp_path) as shop:
        shop.open(renew=True)
        shop.shows("Endpoints")
        assert shop.frame.evaluate("document.cookie = 'a=1; SameSite=None; Secure'; document.cookie") == ""
        shop.reattach()
        shop.shows("Endpoints")
        assert shop.count_endings() == 0


def test_browser_that_blocks_partitioned_cookies_too(browser, sites, tmp_path):
    blocked = {"content_settings": {"exceptions": {"cookies": {f"{sites.portal},*": {"setting": 2}}}}}
    with launch_with(blocked, browser, sites, tmp_path) as shop:
        with inspect(shop, "no-cookie"):
            shop.open('theme="auto"', head='<meta name="color-scheme" content="light dark">', renew=True)
            shop.shows(NO_COOKIE)
        assert_one_message(shop, "Your browser")


@pytest.mark.parametrize(
    ("system", "attributes", "head", "background"),
    [
        ("dark", "", "", WHITE),
        ("dark", 'theme="light"', "<style>html { color-scheme: dark }</style>", WHITE),
        ("light", 'theme="dark"', "", BLACK),
        ("light", "", "<style>html { color-scheme: dark }</style>", BLACK),
        ("dark", "", '<meta name="color-scheme" content="light dark">', BLACK),
        ("dark", 'theme="auto"', "", BLACK),
        ("dark", 'bg="#ffeedd"', "", "rgb(255, 238, 221)"),
    ],
)
def test_every_page_has_the_hosts_theme_from_its_first_paint(shop, system, attributes, head, background):
    shop.page.emulate_media(color_scheme=system)
    shop.page.add_init_script(RECORD_FIRST_COLORS)
    shop.open(f'{attributes} accent="#aa0000"', head=head)
    shop.shows("Endpoints")
    assert shop.frame.evaluate("firstColors") == [background, "#aa0000"]
    revoke_session()
    shop.portal.get_by_role("link", name="Security").click()
    shop.shows(EXPIRED)
    assert shop.frame.evaluate("firstColors") == [background, "#aa0000"]


def test_theme_can_change_without_a_new_link(shop):
    shop.page.add_init_script(RECORD_FIRST_COLORS)
    shop.open('accent="#aa0000"')
    shop.shows("Endpoints")
    shop.page.evaluate("portal.setAttribute('theme', 'dark'); portal.removeAttribute('accent')")
    expect(shop.portal.locator("html")).to_have_css("background-color", BLACK)
    shop.portal.get_by_role("link", name="Security").click()
    shop.shows("Security")
    assert shop.frame.evaluate("firstColors") == [BLACK, "rgb(58, 79, 196)"]


def test_copy_of_the_base_template_has_the_same_states(shop, settings):
    use_templates(settings, TEMPLATES / "copied_base")
    shop.page.emulate_media(color_scheme="dark")
    shop.open()
    shop.shows("Endpoints")
    expect(shop.portal.locator("html")).to_have_css("background-color", WHITE)
    revoke_session()
    shop.return_to_tab()
    shop.shows(EXPIRED)
    assert shop.count_endings() == 1
