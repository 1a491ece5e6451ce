"""The language of the portal's own content."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.http import HttpRequest
from django.utils.translation import get_language, gettext, override, pgettext

from .visit import get_visit


def get_page_language() -> str:
    """Return the language that the portal's texts have in the active language."""
    # Each catalog translates this message to its own language code.
    return pgettext("language of the page", "en")


@contextmanager
def use_page_language(request: HttpRequest) -> Iterator[None]:
    """Activate the language that the portal falls back to, if it has no catalog for the active one.

    Otherwise, the catalogs of Django and the project would translate single words of the page.
    """
    site_language = get_language()
    page_language = get_page_language()
    if site_language is None or _has_catalog(site_language, page_language):
        yield
        return
    get_visit(request).site_language = site_language
    with override(page_language):
        yield


def _has_catalog(site_language: str, page_language: str) -> bool:
    if site_language.partition("-")[0] == page_language.partition("-")[0]:
        return True
    # A project's own catalog may translate the portal without naming its language. Every page has this text.
    footer = gettext("All times are in %(zone)s.")
    with override(page_language):
        return footer != gettext("All times are in %(zone)s.")
