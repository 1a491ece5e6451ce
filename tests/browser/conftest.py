"""Fixtures for testing the admin and the portal in Chromium."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.core.servers.basehttp import WSGIRequestHandler
from django.test import override_settings
from playwright.sync_api import Browser, expect, sync_playwright

from tests.browser.chromium import require_chromium
from tests.browser.inspector import AXE, Inspector
from tests.browser.operator import NAME, PASSWORD, Operator
from tests.browser.scene import Scene
from tests.support.net.receiver import Receiver
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import finishing_requests

MANIFEST_STORAGES = {
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}
}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Add the `browser` marker to the tests in this directory."""
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.browser)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Report when accessibility cannot be checked."""
    if not AXE.exists():
        terminalreporter.write_line("Accessibility checks were not run: axe-core requires Node.js and npm.")


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    """Launch the system's Chromium, installing it first if that is allowed."""
    program = require_chromium()
    expect.set_options(timeout=TIMEOUT_SECONDS * 1000)
    with pytest.MonkeyPatch.context() as patch, sync_playwright() as playwright:
        # Playwright runs an event loop in this thread, so Django treats the test as asynchronous code.
        patch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")
        # Chromium's sandbox refuses to start as root.
        yield playwright.chromium.launch(executable_path=program, chromium_sandbox=os.geteuid() != 0)


@pytest.fixture(scope="session")
def static_root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of the collected static files and their manifest."""
    root = tmp_path_factory.mktemp("static")
    with override_settings(STATIC_ROOT=root, STORAGES=MANIFEST_STORAGES):
        call_command("collectstatic", interactive=False, verbosity=0)
    return root


@pytest.fixture(autouse=True)
def _production_settings(settings: Any, static_root: Path) -> None:
    """Run every browser test with DEBUG off and hashed static file names."""
    settings.DEBUG, settings.STATIC_ROOT = False, static_root
    settings.STORAGES = {**settings.STORAGES, **MANIFEST_STORAGES}
    # The live server uses the finders, so they must find the collected files.
    settings.STATICFILES_DIRS = [static_root]


@pytest.fixture(autouse=True)
def _finish_requests() -> Iterator[None]:
    """A page can be polling when it is closed."""
    with finishing_requests():
        yield


@pytest.fixture
def scene(settings: Any, transactional_db: None) -> Iterator[Scene]:
    """A receiver on loopback. Deliveries are sent only when `scene.work()` runs."""
    with Receiver() as receiver:
        settings.WEBHOOKS = {
            **settings.WEBHOOKS,
            "QUEUE": "poll",
            "REQUIRE_HTTPS": False,
            "EXTRA_PORTS": [receiver.port],
            "ALLOW_NETWORKS": ["127.0.0.0/8"],
            "STATIC_HOSTS": {"*.e2e": ["127.0.0.1"]},
        }
        yield Scene(receiver)


@pytest.fixture
def inspector(browser: Browser, live_server: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Inspector]:
    """A page inspector. Any problems that it collects fail the test at teardown."""
    monkeypatch.setattr(WSGIRequestHandler, "disable_nagle_algorithm", True)
    with browser.new_context(base_url=live_server.url) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        inspector = Inspector(context.new_page(), live_server.url)
        yield inspector
    assert not inspector.problems, "\n".join(inspector.problems)


@pytest.fixture
def operator(inspector: Inspector) -> Operator:
    """An admin page object with a superuser account."""
    get_user_model().objects.create_superuser(NAME, "", PASSWORD)
    return Operator(inspector.page)
