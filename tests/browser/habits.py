"""What users do with a form besides clicking once, and a server whose responses can be slow or lost."""

import json
import threading
from contextlib import suppress

from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from playwright.sync_api import Error

from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for

OTHER_PAGE = "/portal/events/"
# A second request of a double click arrives within this time, if the browser sends one.
SECOND_CLICK_MS = 400
FIND_CENTER = """{
  const element = document.querySelector(%s);
  for (let parent = element; parent = parent.parentElement?.closest("details");) parent.open = true;
  element.scrollIntoView({block: "center", behavior: "instant"});
  const box = element.getBoundingClientRect();
  [box.x + box.width / 2, box.y + box.height / 2];
}"""


class Server:
    """Delays or replaces the responses to submissions, after Django has processed them.

    Attributes:
        allows_cache: Whether pages lose `no-store`. Some browsers keep them in the page cache regardless.
        loses_response: Whether the next response is replaced with a proxy's error.
    """

    def __init__(self, monkeypatch):
        self.submissions = 0
        self.allows_cache = False
        self.loses_response = False
        self.may_respond = threading.Event()
        self.may_respond.set()
        get_response = WSGIHandler.get_response
        monkeypatch.setattr(
            WSGIHandler,
            "get_response",
            lambda handler, request: self._respond(request, get_response(handler, request)),
        )

    def _respond(self, request, response):
        if self.allows_cache:
            response["Cache-Control"] = "no-cache, private"
            response["Permissions-Policy"] = "unload=()"  # The admin's handler would keep its pages out.
        if request.method != "POST" or request.headers.get("Sec-Fetch-Mode") != "navigate":
            return response
        self.submissions += 1
        self.may_respond.wait(TIMEOUT_SECONDS)
        if self.loses_response:
            self.loses_response = False
            return HttpResponse("Gateway timeout", status=504)
        return response


class Tab:
    """A browser tab with a form.

    It evaluates scripts through the DevTools protocol, because Playwright does not support the page cache.

    Attributes:
        texts: The text of each page that has appeared since the form was first submitted.
        shown: What the form showed at that time.
        while_open: Called when the form has been filled in.
    """

    def __init__(self, page, server):
        self.page = page
        self.server = server
        self._session = page.context.new_cdp_session(page)
        self.start(None)

    def start(self, form, while_open=lambda: None):
        self.form = form
        self.while_open = while_open
        self.texts = []
        self.shown = None
        self.server.allows_cache = False
        self.server.may_respond.set()

    def evaluate(self, script):
        result = self._session.send("Runtime.evaluate", {"expression": script, "returnByValue": True})
        assert "exceptionDetails" not in result, (script, result["result"].get("description"))
        return result["result"].get("value")

    def wait_for(self, script):
        def is_true():
            with suppress(Error):  # The page may be changing.
                return self.evaluate(script)

        wait_for(is_true, TIMEOUT_SECONDS / 4, every=0.03)

    def navigate(self, action):
        """Run an action, and wait for the page that it leads to."""
        self.evaluate("window.isLeft = true; addEventListener('pageshow', () => window.isLeft = false)")
        action()
        self.wait_for("!window.isLeft && document.readyState === 'complete'")
        if self.shown is not None:
            self.texts.append(self.evaluate("document.body.innerText"))

    def visit(self, path):
        self.navigate(lambda: self.evaluate(f"setTimeout(() => location.href = {json.dumps(path)})"))

    def go(self, steps):
        self.navigate(lambda: self.evaluate(f"history.go({steps})"))

    def reload(self):
        """Reload the page, and confirm that its form is sent again."""
        self.navigate(lambda: self._session.send("Page.reload"))

    def stop(self):
        self._session.send("Page.stopLoading")

    def locate(self, selector):
        return self.evaluate(FIND_CENTER % json.dumps(selector))

    def click(self, selector):
        self.page.mouse.click(*self.locate(selector))

    def fill(self, selector, text):
        if self.evaluate(f"document.querySelector({json.dumps(selector)}).localName") == "select":
            self.evaluate(f"document.querySelector({json.dumps(selector)}).value = {json.dumps(text)}")
            return
        self.click(selector)
        self.evaluate("document.activeElement.select()")
        self.page.keyboard.insert_text(text)

    def open_form(self):
        self.visit(self.form.path)
        self.form.fill(self)
        self.evaluate("window.isFilled = true")
        self.while_open()

    def return_to_form(self, steps):
        """Go through the history, and fill in the form again if the browser has discarded all input."""
        self.go(steps)
        assert bool(self.evaluate("window.isFilled")) is self.server.allows_cache, "The page cache failed."
        if not self.server.allows_cache:
            self.page.wait_for_timeout(100)  # Chromium restores the fields without an event.
            self.form.refill(self)

    def note_shown(self):
        if self.shown is None:
            self.shown = self.form.read_shown(self)

    def submit(self):
        self.note_shown()
        self.navigate(lambda: self.click(self.form.button))

    def submit_slowly(self, meanwhile):
        """Submit the form, and run `meanwhile` after the action, but before its response."""
        self.note_shown()
        position = self.locate(self.form.button)
        before = self.server.submissions
        self.server.may_respond.clear()
        self.page.mouse.click(*position)
        wait_for(lambda: self.server.submissions > before)
        meanwhile(position)
        self.server.may_respond.set()


def leave_and_go_back(tab):
    tab.open_form()
    tab.visit(OTHER_PAGE)
    tab.return_to_form(-1)
    tab.submit()


def go_back_and_forward(tab):
    tab.visit(OTHER_PAGE)
    tab.open_form()
    tab.go(-1)
    tab.return_to_form(1)
    tab.submit()


def submit_and_go_back_and_forward(tab):
    tab.visit(OTHER_PAGE)
    start = tab.evaluate("navigation.currentEntry.index")
    tab.open_form()
    tab.submit()
    steps = tab.evaluate("navigation.currentEntry.index") - start
    tab.go(-steps)
    tab.go(steps)


def submit_again_after_going_back(tab):
    tab.open_form()
    tab.submit()
    # Chromium caches the page only if the form has led to another address.
    if tab.evaluate("navigation.activation.navigationType") == "push":
        tab.go(-1)
        if tab.evaluate("window.isFilled"):
            tab.submit()


def reload_before_and_after(tab):
    tab.open_form()
    tab.reload()
    tab.form.refill(tab)
    tab.submit()
    tab.reload()


def double_click(tab):
    def click_again(position):
        tab.page.mouse.click(*position)
        tab.page.wait_for_timeout(SECOND_CLICK_MS)

    tab.open_form()
    tab.navigate(lambda: tab.submit_slowly(click_again))


def press_enter(tab):
    tab.open_form()
    tab.note_shown()
    tab.click(tab.form.text_field)
    tab.navigate(lambda: tab.page.keyboard.press("Enter"))


def stop_and_submit_again(tab):
    tab.open_form()
    tab.submit_slowly(lambda position: tab.stop())
    tab.page.wait_for_timeout(100)
    tab.submit()


def reload_after_a_lost_response(tab):
    tab.open_form()
    tab.server.loses_response = True
    tab.submit()
    tab.reload()


def with_page_cache(habit):
    def run(tab):
        tab.server.allows_cache = True
        habit(tab)

    return run


HABITS = {
    "back": leave_and_go_back,
    "back, cached": with_page_cache(leave_and_go_back),
    "forward": go_back_and_forward,
    "forward, cached": with_page_cache(go_back_and_forward),
    "history afterwards": submit_and_go_back_and_forward,
    "back and again, cached": with_page_cache(submit_again_after_going_back),
    "reload": reload_before_and_after,
    "double click": double_click,
    "enter": press_enter,
    "stop": stop_and_submit_again,
    "lost response": reload_after_a_lost_response,
}
# In these, the response to the first submission never appears.
LOSING_HABITS = ("stop", "lost response")
# In these, the user submits the form a second time.
REPEATING_HABITS = ("back and again, cached", *LOSING_HABITS)
