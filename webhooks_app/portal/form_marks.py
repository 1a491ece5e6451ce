"""A hidden input that ties each form to the account that it was shown for.

The user can switch accounts in another tab, and the form must not be saved to the new account. The user can
also log in again or open a new link, which changes the CSRF token, and the form must then still be accepted.

The input has two parts, separated by a dot: the account's digest, and a signature of that digest, the form's
CSRF token and its holder. The holder is the user, or the browser in a link session. The input is added to the
rendered page, so that the forms in a project's own templates have it too. The project's scripts, and the
forms that post to its own views, are left unchanged.
"""

import json
import re
from typing import Final
from urllib.parse import unquote

from django.http import HttpRequest, HttpResponse, QueryDict
from django.middleware.csrf import get_token
from django.urls import get_script_prefix, is_valid_path
from django.utils.crypto import constant_time_compare, salted_hmac

from ..actions.access.actor import Actor
from ..conf.routing import PORTAL, use_url_language
from . import embedding
from .visit import Account, get_account, get_visit

FIELD_NAME: Final = "webhooks_account"
_TOKEN_NAME: Final = "csrfmiddlewaretoken"  # noqa: S105 - a field name
_TOKEN_INPUT: Final = re.compile(
    rb"""<input(?=[^<>]*\sname=["']?csrfmiddlewaretoken\b)"""
    rb"""[^<>]*\svalue=(?P<quote>["']?)(?P<token>\w+)[^<>]*>"""
)
# A script, up to any form that it contains.
_SCRIPT: Final = rb"(?P<script><script[\s>]).*?(?=</script|<form\s)"
_FORM_WITH_PATH: Final = rb"""<form(?=\s)[^<>]*\saction=["']?(?P<path>/[^"'\s>?#]*).*?(?=</?form[\s>])"""
_PAGE_PART: Final = re.compile(
    b"|".join([_SCRIPT, _FORM_WITH_PATH, _TOKEN_INPUT.pattern]), re.DOTALL | re.IGNORECASE
)


def mark_forms(request: HttpRequest, response: HttpResponse, actor: Actor) -> None:
    """Add the input after each CSRF token that a page may submit to the portal."""
    digest = get_account(actor).digest
    holder = (
        [embedding.get_browser_secret(request)] if get_visit(request).has_link else [actor.kind, actor.id]
    )

    def add_input(match: re.Match[bytes]) -> bytes:
        value = f"{digest}.{_sign(holder, digest, match['token'].decode())}"
        mark = f'<input type="hidden" name="{FIELD_NAME}" value="{value}">'.encode()
        # Other quotes than the token's could end a string or an attribute that contains the form.
        return match[0] + mark.replace(b'"', match["quote"])

    def mark_part(part: re.Match[bytes]) -> bytes:
        if part["script"] or (part["path"] and _is_project_path(part["path"].decode(response.charset))):
            return part[0]
        return _TOKEN_INPUT.sub(add_input, part[0])

    with use_url_language(request):
        response.content = _PAGE_PART.sub(mark_part, response.content)


def _is_project_path(path: str) -> bool:
    match = is_valid_path(f"/{unquote(path).removeprefix(get_script_prefix())}")
    return match is not False and PORTAL not in match.app_names


def _sign(holder: list[str], digest: str, token: str) -> str:
    return salted_hmac(__name__, json.dumps([holder, digest, token]), algorithm="sha256").hexdigest()[:32]


def get_account_digest(form: QueryDict) -> str:
    """Return the digest of the account that the form was shown for, or "" if the form has no mark."""
    return form.get(FIELD_NAME, "").partition(".")[0]


def is_for_another_account(form: QueryDict, actor: Actor | None) -> bool:
    """Return whether the form was shown for another account than the actor's. False if it has no mark."""
    digest = get_account_digest(form)
    return bool(digest) and (actor is None or digest != get_account(actor).digest)


def is_signed_for_user(request: HttpRequest, actor: Actor) -> bool:
    """Return whether the portal showed the submitted form to this user, in any session."""
    return _is_signed_for(request, [actor.kind, actor.id])


def is_signed_for_browser(request: HttpRequest) -> bool:
    """Return whether the portal showed the submitted form in any of this browser's link sessions."""
    # The signature outlives the session, and Django does not check the origin of a link session's forms.
    if request.META.get("HTTP_SEC_FETCH_SITE") in ("cross-site", "same-site"):
        return False
    secret = embedding.get_browser_secret(request)
    return bool(secret) and _is_signed_for(request, [secret])


def _is_signed_for(request: HttpRequest, holder: list[str]) -> bool:
    digest, _, signature = request.POST.get(FIELD_NAME, "").partition(".")
    return constant_time_compare(signature, _sign(holder, digest, request.POST.get(_TOKEN_NAME, "")))


def is_valid_link_form(request: HttpRequest, account: Account) -> bool:
    """Return whether the form is from the browser's link session, or an earlier one for the same account."""
    is_renewed = get_account_digest(request.POST) == account.digest and is_signed_for_browser(request)
    return is_renewed or embedding.has_valid_csrf_token(request)


def renew_csrf_token(request: HttpRequest) -> None:
    """Replace the submitted CSRF token with a current one. Django still checks the request's origin."""
    form = request.POST.copy()
    form[_TOKEN_NAME] = get_token(request)
    request.POST = form  # type: ignore[assignment]
