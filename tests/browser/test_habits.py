"""A grid of forms and users' habits. The audit log and the receiver are the record of what happened."""

import os
import re

import pytest
from django.contrib.auth.models import User
from django.utils import timezone

from tests.browser.chromium import require_chromium
from tests.browser.customer import Customer, catalog
from tests.browser.habit_forms import FORMS, TYPES
from tests.browser.habits import HABITS, LOSING_HABITS, REPEATING_HABITS, Server, Tab
from tests.browser.scene import BROKEN
from webhooks_app import endpoints, event_types
from webhooks_app.models import Endpoint

__all__ = ["catalog"]

DENIAL = re.compile(
    "was not added|were not saved|Unable to complete|Nothing was changed|Correct the errors|Forbidden"
)
OFFER = re.compile(r"shown only once\. If you have not copied it, (rotate|revoke) it")
# A confirmation is the response to a POST request, which the browser neither caches nor repeats by itself.
HABITS_OF_A_CONFIRMATION = ("history afterwards", "reload", "double click", *LOSING_HABITS)


@pytest.fixture(scope="module")
def caching_browser(browser):
    """Chromium with its page cache, which Playwright turns off."""
    options = {"executable_path": require_chromium(), "chromium_sandbox": os.geteuid() != 0}
    launched = browser.browser_type.launch(ignore_default_args=["--disable-back-forward-cache"], **options)
    yield launched
    launched.close()


@pytest.fixture
def check_cells(caching_browser, scene, live_server, settings, monkeypatch):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PULL_ENDPOINTS": True, "API_RATE_LIMITS": {"operation": 1000}}
    monkeypatch.setattr(event_types, "_types", {})
    for name in TYPES:
        event_types.event_type(name)
    User.objects.create_superuser("jo@acme")
    server = Server(monkeypatch)

    def check(form_name, habit_names):
        problems = []
        with caching_browser.new_context(base_url=live_server.url) as context:
            for habit_name in habit_names:
                with context.new_page() as page:
                    Customer(page, live_server.url).page.goto("/portal/security/")
                    try:
                        check_cell(Tab(page, server), scene, form_name, habit_name)
                    except AssertionError as error:
                        problems.append(f"{form_name} / {habit_name}: {error}")
                    server.may_respond.set()
        assert not problems, "\n".join(problems)

    return check


def create_endpoint(scene, form_name):
    Endpoint.objects.update(deleted_at=timezone.now())
    if form_name.endswith("token"):
        return endpoints.create_pull(["order.*"], tenant="acme").endpoint
    endpoint = scene.webhook("acme", "Order sync")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1)
    return endpoints.update(endpoint, event_types=["invoice.sent", "order.*"])


def check_cell(tab, scene, form_name, habit_name):
    form = FORMS[form_name](create_endpoint(scene, form_name))
    if (habit_name == "enter" and not form.text_field) or (
        form.first_step and habit_name not in HABITS_OF_A_CONFIRMATION
    ):
        return
    tab.start(form)
    before = form.count_actions(scene.receiver)
    HABITS[habit_name](tab)
    count = form.count_actions(scene.receiver) - before

    allowed = (1, 2) if form.is_repeatable and habit_name in REPEATING_HABITS else (1,)
    assert count in allowed, f"The action happened {count} times."
    stored = form.read_stored()
    assert stored == tab.shown, f"The form showed {tab.shown}, but stored {stored}."
    text = "\n".join(tab.texts)
    denial = DENIAL.search(text)
    assert not denial, f"A page says: {denial[0]}"
    if form.secret:
        secrets = re.findall(rf"{form.secret}[\w+/=-]{{20,}}", text)
        assert len(secrets) == (habit_name not in LOSING_HABITS), f"{len(secrets)} secrets were shown."
        assert secrets or OFFER.search(text), "No page offers a rotation."


@pytest.mark.parametrize("form_name", FORMS)
def test_grid(check_cells, form_name):
    check_cells(form_name, HABITS)


@pytest.mark.parametrize(
    ("form_name", "habit_name"),
    [
        ("settings", "back"),
        ("admin settings", "back"),
        ("add", "double click"),
        ("rotate secret", "double click"),
    ],
)
def test_reported_cell(check_cells, form_name, habit_name):
    """CI runs these."""
    check_cells(form_name, [habit_name])
