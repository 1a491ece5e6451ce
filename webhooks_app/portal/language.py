"""The language of the portal's own content."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Final

from django.http import HttpRequest
from django.template.loader import get_template
from django.utils.translation import get_language, gettext, override, pgettext

from .visit import get_visit

_APP_TEMPLATES: Final = Path(__file__).parent.parent / "templates"
_BASE_TEMPLATE: Final = "webhooks_app/portal/base.html"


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


def use_template_language(request: HttpRequest, template_name: str) -> AbstractContextManager[None]:
    """Return to the site's language if the project has replaced a page or its base template.

    Such a template has the project's own texts, and URLs that may exist only in the site's languages.
    """
    site_language = get_visit(request).site_language
    if site_language and (is_replaced(_BASE_TEMPLATE) or is_replaced(template_name)):
        return override(site_language)
    return nullcontext()


def is_replaced(template_name: str) -> bool:
    """Return whether the project overrides one of the app's templates."""
    origin = get_template(template_name).origin  # type: ignore[attr-defined]
    return Path(origin.name) != _APP_TEMPLATES / template_name


def _has_catalog(site_language: str, page_language: str) -> bool:
    if site_language.partition("-")[0] == page_language.partition("-")[0]:
        return True
    # A project's own catalog may translate the portal without naming its language. Every page has this text.
    footer = gettext("All times are in %(zone)s.")
    with override(page_language):
        return footer != gettext("All times are in %(zone)s.")
