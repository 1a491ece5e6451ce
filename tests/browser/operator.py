"""A page object for the admin."""

import re

from playwright.sync_api import Locator, Page, expect

from tests.support.timeouts import TIMEOUT_SECONDS

NAME, PASSWORD = "jo", "secret"


class Operator:
    """Operates the admin through its visible labels."""

    def __init__(self, page: Page) -> None:
        self._page = page

    @property
    def main(self) -> Locator:
        """The main content, without the navigation."""
        return self._page.get_by_role("main")

    def reads(self, *texts: str) -> None:
        """Assert that the page contains each text."""
        for text in texts:
            expect(self.main).to_contain_text(text, timeout=TIMEOUT_SECONDS * 1000)

    def goes_to(self, url: str) -> None:
        """Open a URL."""
        self._page.goto(url)

    def opens_the_overview(self) -> None:
        """Open the overview, which redirects anonymous users to the login page."""
        self._page.goto("/admin/webhooks_app/")

    def logs_in(self) -> None:
        """Submit the login form."""
        self._page.get_by_label("Username").fill(NAME)
        self._page.get_by_label("Password").fill(PASSWORD)
        self._page.get_by_role("button", name="Log in").click()

    def opens(self, name: str) -> None:
        """Follow a link."""
        self.main.get_by_role("link", name=name).first.click()

    def opens_the_newest_failure(self) -> None:
        """Open the first failed delivery on an endpoint's page."""
        self.main.get_by_role("row").filter(has_text="Failed").first.get_by_role("link").click()

    def copies_the_note(self) -> None:
        """Copy the message for the customer."""
        self.main.get_by_role("button", name="Copy").click()
        self.reads("Copied")

    def sends_a_test(self) -> None:
        """Send a test event from an endpoint's page."""
        self.main.get_by_role("button", name="Send test event").click()

    def asks_to_recover(self) -> None:
        """Open the recovery form."""
        self.main.get_by_role("link", name=re.compile(r"^Recover \d")).click()

    def recovers(self, what: str) -> None:
        """Start a recovery with a preset time range."""
        self.main.get_by_role("button", name=what).click()
