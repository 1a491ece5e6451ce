"""Checks of the prefixes under which the project includes the API and the portal."""

from collections.abc import Iterator
from typing import Final

from django.conf import settings as django_settings
from django.core.checks import CheckMessage
from django.urls import URLResolver, get_resolver
from django.utils.regex_helper import normalize

from .. import conf
from ..conf.routing import API, PORTAL, find_argument_names
from .messages import build_message

_SUBJECTS: Final = {API: "The REST API", PORTAL: "The portal"}
_URL_ARGUMENTS_HINT: Final = (
    "Set it to the dotted path of a function that takes a tenant ID and a partner ID, and returns the "
    "arguments as a dict."
)


def check_prefixes(settings: conf.Settings) -> Iterator[CheckMessage]:
    if not getattr(django_settings, "ROOT_URLCONF", None):
        return
    try:
        inclusions = list(_find_inclusions(get_resolver(), ()))
    except Exception:  # Django's own checks report a URLconf that cannot be imported.
        return
    portal_arguments = []
    for chain in inclusions:
        app_name = str(chain[-1].app_name)
        regex = "".join(resolver.pattern.regex.pattern.removeprefix("^") for resolver in chain)
        if fault := _find_fault(regex):
            prefix = "".join(str(resolver.pattern) for resolver in chain)
            yield build_message(
                "W019",
                f'{_SUBJECTS[app_name]} cannot work under "{prefix}", which {fault}.',
                'Use a prefix such as "accounts/<int:account>/webhooks/", whose arguments have unique names.',
            )
        elif app_name == PORTAL:
            portal_arguments.append(find_argument_names(regex))
    if settings.URL_ARGUMENTS is not None:
        return
    if portal_arguments and all(portal_arguments):
        yield build_message(
            "W020",
            f"The portal's URL has arguments ({', '.join(portal_arguments[0])}), but "
            'WEBHOOKS["URL_ARGUMENTS"] is not set. Portal links cannot be created, and emails have no link.',
            _URL_ARGUMENTS_HINT,
        )


def _find_inclusions(
    resolver: URLResolver, parents: tuple[URLResolver, ...]
) -> Iterator[tuple[URLResolver, ...]]:
    """Yield the chain of resolvers that leads to each inclusion of the API or the portal."""
    for child in resolver.url_patterns:
        if isinstance(child, URLResolver) and child.app_name in _SUBJECTS:
            yield (*parents, child)
        elif isinstance(child, URLResolver):
            yield from _find_inclusions(child, (*parents, child))


def _find_fault(regex: str) -> str:
    """Return why a prefix cannot be used, or an empty string."""
    names = find_argument_names(regex)
    if len(names) != len(set(names)):
        return "has two arguments of the same name"
    if regex.endswith((".+)", ".+)/", ".*)", ".*)/")):
        return "ends with an argument that also matches the app's own paths"
    # Django's `reverse()` uses these forms. The text is empty if it does not support the expression.
    forms = normalize(f"{regex}x")
    if not any(text for text, _ in forms):
        return "Django cannot reverse"
    if any(name not in names for _, form_names in forms for name in form_names):
        return "has a group without a name"
    return ""


CHECKS = (check_prefixes,)
