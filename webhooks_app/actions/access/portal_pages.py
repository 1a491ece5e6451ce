"""The pages that a portal link can open."""

import re
from typing import Final
from urllib.parse import parse_qsl, quote, unquote, urlencode

from django.http import HttpRequest
from django.urls import Resolver404, get_script_prefix, resolve

from ...core.text.trimming import trim
from ...core.validation import InvalidValue
from ...routing import reverse_url

MAX_PAGE_LENGTH: Final = 1_000
# The URL names of the portal's pages. The other routes are actions, downloads and the links themselves.
PAGE_NAMES: Final = frozenset(
    {
        *("webhooks", "add", "deliveries", "delivery", "events", "security", "tested", "recovery"),
        *("webhook", "settings", "secret", "recover", "replay", "missed", "consumer"),
    }
)
_RELATIVE_PATH: Final = re.compile(r"(?:[A-Za-z0-9_-]+/)*")
_PUBLIC_ID: Final = re.compile(r"[a-z]{3}_[A-Za-z0-9]+")


def resolve_page(page: object, request: HttpRequest | None = None) -> str:
    """Return the path of a portal page, with its query and fragment.

    `page` is a path, either complete or relative to the portal's first page. The result always starts with
    the portal's own path, so it is safe to redirect to.

    Raises:
        InvalidValue: `page` is anything else.
    """
    error = InvalidValue("page", 'must be the path of a portal page, such as "deliveries/"')
    if not isinstance(page, str) or len(page) > MAX_PAGE_LENGTH or not trim(page).isprintable():
        raise error
    address, _, fragment = trim(page).partition("#")
    path, _, query = address.partition("?")
    home = reverse_url("webhooks_portal:webhooks", request=request)
    relative_path = f"{path.removesuffix('/')}/".removeprefix(home) if path else ""
    if not _RELATIVE_PATH.fullmatch(relative_path) or not _is_page(home + relative_path):
        raise error
    # `done` selects a message such as "Saved.", which only the portal itself may request.
    query = urlencode([(name, value) for name, value in parse_qsl(query) if name != "done"])
    return home + relative_path + (query and f"?{query}") + (fragment and f"#{quote(unquote(fragment))}")


def build_link_query(page: object, request: HttpRequest | None = None) -> str:
    """Return the query that makes a link open `page`, or "" for None. Raises InvalidValue."""
    return "" if page is None else "?" + urlencode({"next": resolve_page(page, request)})


def _is_page(path: str) -> bool:
    try:
        match = resolve("/" + unquote(path).removeprefix(get_script_prefix()))
    except Resolver404:
        return False
    return (
        match.app_names[-1:] == ["webhooks_portal"]
        and match.url_name in PAGE_NAMES
        and ("id" not in match.kwargs or bool(_PUBLIC_ID.fullmatch(match.kwargs["id"])))
    )
