"""The pages that a portal link can open."""

import re
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote, urlencode

from django.db import transaction
from django.http import HttpRequest
from django.urls import Resolver404, resolve

from ... import conf
from ...conf.routing import find_portal_path
from ...conf.site_urls import build_site_url, get_missing_prefix
from ...core.text.trimming import trim
from ...core.validation import InvalidValue
from ...exceptions import InvalidRequest
from ..endpoints.fields import ErrorCollector
from .actor import Actor
from .portal_links import Link, create_link

MAX_PAGE_LENGTH: Final = 1_000
# The URL names of the portal's pages. The other routes are actions, downloads and the links themselves.
PAGE_NAMES: Final = frozenset(
    {
        *("webhooks", "add", "deliveries", "delivery", "events", "security", "tested", "recovery"),
        *("webhook", "settings", "secret", "recover", "replay", "missed", "consumer"),
        *("backfill", "backfill_progress", "versions"),
    }
)
_RELATIVE_PATH: Final = re.compile(r"(?:[A-Za-z0-9_-]+/)*")
_PUBLIC_ID: Final = re.compile(r"[a-z]{3}_[A-Za-z0-9]+")


def create_link_to_page(
    actor: Actor, request: HttpRequest | None, *, page: object = None, **options: Any
) -> tuple[Link, str]:
    """Create a link with the options of `create_link()`, and return it with its URL.

    Raises:
        ConfigurationError: URL_ARGUMENTS does not supply the arguments of the portal's URL.
        InvalidRequest: A value is invalid, or the tenant or partner has no portal.
    """
    with transaction.atomic(using=conf.current().DATABASE):
        link = create_link(actor, **options)
        home = find_portal_path(link.row.scope, link.row.scope_id, request)
        if home is None:
            raise InvalidRequest([(f"{link.row.scope}_id", "has no portal on this site")])
        errors = ErrorCollector()
        page_path = None if page is None else errors.check(resolve_page, page, home)
        errors.raise_if_any()
    query = "?" + urlencode({"next": get_missing_prefix() + page_path}) if page_path else ""
    return link, build_site_url(f"{home}enter/{link.token}/{query}", request, use_site_path=False)


def resolve_page(page: object, home: str) -> str:
    """Return the path of a portal page, with its query and fragment.

    `page` is a path, either complete or relative to `home`, the path of the portal's first page. The result
    always starts with `home`, so it is safe to redirect to.

    Raises:
        InvalidValue: `page` is anything else.
    """
    error = InvalidValue("page", 'must be the path of a portal page, such as "deliveries/"')
    if not isinstance(page, str) or len(page) > MAX_PAGE_LENGTH or not trim(page).isprintable():
        raise error
    address, _, fragment = trim(page).partition("#")
    path, _, query = address.partition("?")
    # The arguments in the portal's prefix can be quoted in more than one way.
    relative_path = unquote(f"{path.removesuffix('/')}/").removeprefix(unquote(home)) if path else ""
    if not _RELATIVE_PATH.fullmatch(relative_path) or not _is_page(relative_path):
        raise error
    # `done` selects a message such as "Saved.", which only the portal itself may request.
    query = urlencode([(name, value) for name, value in parse_qsl(query) if name != "done"])
    return home + relative_path + (query and f"?{query}") + (fragment and f"#{quote(unquote(fragment))}")


def _is_page(relative_path: str) -> bool:
    try:
        match = resolve(f"/{relative_path}", urlconf="webhooks_app.portal.urls")
    except Resolver404:
        return False
    return match.url_name in PAGE_NAMES and (
        "id" not in match.kwargs or bool(_PUBLIC_ID.fullmatch(match.kwargs["id"]))
    )
