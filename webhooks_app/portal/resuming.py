"""Return an embedded portal to the page that it showed before its session was renewed.

`portal.js` adds the frame's latest addresses to the link, newest first. Some are not pages, such as the
target of a button, and the new link can be for another account.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from django.http import HttpRequest

from ..actions.access.actor import Actor
from ..actions.access.portal_pages import resolve_page
from ..actions.access.visible import get_attempt, get_delivery, get_endpoint, get_job
from ..core.validation import InvalidValue
from ..exceptions import ActionError

_PARAMETER: Final = "resume"
_MAX_ADDRESSES: Final = 2
# The function that loads the object of a page, by the prefix of the ID in the page's path.
_LOADERS: Final[Mapping[str, Callable[[Actor, str], object]]] = {
    "whk": get_endpoint,
    "dlv": get_delivery,
    "att": get_attempt,
    "job": get_job,
}


def find_resumed_page(request: HttpRequest, actor: Actor, home_url: str) -> str:
    """Return the URL of the frame's latest page that exists for the actor, or "" if there is none."""
    for address in request.GET.getlist(_PARAMETER)[:_MAX_ADDRESSES]:
        with suppress(InvalidValue, ActionError):
            page_url = resolve_page(address, home_url)
            for segment in urlsplit(page_url).path.removeprefix(home_url).split("/"):
                if load := _LOADERS.get(segment.partition("_")[0]):
                    load(actor, segment)
            return page_url
    return ""
