"""Find or install the browser."""

import shutil

import pytest

from scripts import packages

PROGRAMS = ("chromium", "chromium-browser", "google-chrome")


def find_browser() -> str | None:
    """Return the path of the browser, or None if it is not installed."""
    return next(filter(None, map(shutil.which, PROGRAMS)), None)


def require_chromium() -> str:
    """Return the path of the browser, and install it if that is allowed. In CI, the skip fails the run."""
    program = find_browser() or (packages.install(["chromium"]) and find_browser())
    if not program:
        pytest.skip("not run: Chromium is not installed (package chromium)")
    return program
