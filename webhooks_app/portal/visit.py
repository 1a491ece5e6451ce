"""What authentication has found out about a portal request, for the code that renders its page."""

import hashlib
import json
from copy import copy
from dataclasses import dataclass, replace
from typing import NamedTuple
from urllib.parse import unquote

from django.http import HttpRequest
from django.urls import get_script_prefix, resolve

from ..actions.access.actor import Actor
from ..actions.access.callers import resolve_actor
from ..conf.routing import API, reverse_url, use_url_language

_ATTRIBUTE = "_webhooks_visit"


class Account(NamedTuple):
    """The tenant or partner that a page shows, and the environment in which it creates endpoints."""

    scope: str
    id: str | None
    environment: str

    @property
    def digest(self) -> str:
        """A value that identifies the account in a page."""
        return hashlib.sha256(json.dumps(self).encode()).hexdigest()[:32]


def get_account(actor: Actor) -> Account:
    """Return the account for which an actor works."""
    return Account(actor.scope, actor.scope_id, actor.environment or "live")


@dataclass(slots=True)
class Visit:
    """The portal's state for one request.

    Attributes:
        actor: The tenant or partner whose page is shown, or None if the visitor has not been accepted.
        has_link: Whether the visitor has an active link session.
        draft_form: The URL-encoded input that was kept for this page from an expired link session.
        site_language: The visitor's language, if the portal lacks it and has activated another.
    """

    actor: Actor | None = None
    has_link: bool = False
    draft_form: str | None = None
    site_language: str | None = None


def get_visit(request: HttpRequest) -> Visit:
    """Return the request's visit, which is empty at first."""
    if not hasattr(request, _ATTRIBUTE):
        setattr(request, _ATTRIBUTE, Visit())
    visit: Visit = getattr(request, _ATTRIBUTE)
    return visit


def may_use_api(request: HttpRequest, actor: Actor) -> bool:
    """Return whether the site has the REST API, and ACTOR_RESOLVER returns the same actor there."""
    if get_visit(request).has_link:
        return False
    api_request = copy(request)
    try:
        with use_url_language(request):
            api_request.path = unquote(reverse_url(f"{API}:event-list", request=request))
            api_request.path_info = "/" + api_request.path.removeprefix(get_script_prefix())
            api_request.resolver_match = resolve(api_request.path_info)
        api_actor = resolve_actor(api_request)
    except Exception:  # The site lacks such a URL, or the resolver rejects it with an error of its choice.
        return False
    return api_actor is not None and replace(api_actor, request_id=actor.request_id) == actor
