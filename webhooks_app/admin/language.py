"""Display the app's admin pages entirely in English.

The text that only these pages use is not translated. Django's text and the text that is shared with the
portal are translated, so a page would otherwise mix two languages.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

from django.contrib.admin import AdminSite
from django.http import HttpRequest, HttpResponseBase
from django.template.response import SimpleTemplateResponse
from django.urls import reverse
from django.utils import translation
from django.utils.translation import trans_real

from ..pages.forms import input_language

View = Callable[..., HttpResponseBase]


def _is_english() -> bool:
    return (translation.get_language() or "en").partition("-")[0] == "en"


@contextmanager
def _override_input_language(language: str | None) -> Iterator[None]:
    token = input_language.set(language)
    try:
        yield
    finally:
        input_language.reset(token)


@contextmanager
def use_english(site: AdminSite) -> Iterator[None]:
    """Activate English without changing the URLs of the site or the date formats that forms accept."""
    if _is_english():
        yield
        return
    language, index_url = translation.get_language(), reverse("admin:index", current_app=site.name)
    with translation.override("en"), _override_input_language(language):
        if reverse("admin:index", current_app=site.name) != index_url:
            # Activating English changed the URL, so the project uses i18n_patterns(). Links must keep the
            # user's language prefix, because the project may have no English URLs. Activate an empty catalog,
            # which leaves text in English, and make it report the user's language.
            translation.deactivate_all()
            trans_real.catalog().to_language = lambda: language  # type: ignore[assignment, method-assign, return-value]
        yield


def english_view(view: View, site: AdminSite) -> View:
    """Decorate an admin view so that it runs and renders in English."""

    @wraps(view)
    def wrapper(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        if _is_english():
            return view(request, *args, **kwargs)
        with use_english(site):
            response = view(request, *args, **kwargs)
            if isinstance(response, SimpleTemplateResponse):
                response = response.render()
        response["Content-Language"] = "en"
        return response

    return wrapper
