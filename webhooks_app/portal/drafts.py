"""Keep a form's input as a draft if the session expires before the form is submitted.

For a user with a Django login, the draft is stored in the session. For a visitor who came through a portal
link, `link_drafts` stores it in a cookie. Drafts never contain secrets.
"""

from typing import Final

from django.contrib.auth.views import redirect_to_login
from django.http import HttpRequest, HttpResponse, QueryDict
from django.views.decorators.csrf import csrf_protect

from ..pages.endpoint_form.secrets import remove_secrets
from ..routing import reverse_url
from . import embedding, link_drafts
from .visit import get_visit

SESSION_KEY: Final = "webhooks_portal_typed"
# The draft must fit in a cookie, because some projects use cookie-based sessions.
MAX_DRAFT_LENGTH: Final = 3_000
# `get_unsaved_input()` omits these inputs. They hold tokens and selections, not text that the user would want
# to copy.
_EXCLUDED_FIELDS: Final = {
    "csrfmiddlewaretoken",
    "once",
    "seen",
    "check",
    "confirmed",
    "auth_method",
    "format",
    "method",
    "policy",
}
# The URL names of the views that display and process a form at the same URL.
_FORM_VIEWS: Final = {"add", "settings", "secret", "recover", "replay"}
_RESTORABLE_VIEWS: Final = _FORM_VIEWS - {"secret"}


def require_login(request: HttpRequest) -> HttpResponse:
    """Redirect to the login page, saving a submitted form so that it can be restored afterward."""
    if request.method != "POST":
        return redirect_to_login(request.get_full_path())
    match = request.resolver_match
    if match is None or match.url_name not in _FORM_VIEWS:
        return redirect_to_login(reverse_url("webhooks_portal:webhooks", request=request))
    response: HttpResponse = csrf_protect(_save_draft)(request)
    return response


def _save_draft(request: HttpRequest) -> HttpResponse:
    """Save the form in the session, which survives the login. The caller must check the CSRF token."""
    if (encoded_form := _encode_draft(request)) and hasattr(request, "session"):
        request.session[SESSION_KEY] = {"path": request.path, "form": encoded_form}
    return redirect_to_login(request.path)


def sign_link_draft(request: HttpRequest) -> str:
    """Return the draft cookie's value for a form that was submitted after its link session expired.

    Return "" if the form cannot be restored.
    """
    match = request.resolver_match
    if request.method != "POST" or match is None or match.url_name not in _RESTORABLE_VIEWS:
        return ""
    account = embedding.find_account(embedding.get_session_secret(request))
    if account is None or not embedding.has_valid_csrf_token(request):
        return ""
    encoded_form = _encode_draft(request)
    return encoded_form and link_drafts.sign_draft(link_drafts.LinkDraft(request.path, encoded_form), account)


def _encode_draft(request: HttpRequest) -> str:
    """Return the URL-encoded form without its secrets, or "" if it is too large."""
    form = remove_secrets(request.POST)
    # Drop long values such as certificates, so that the other fields still fit.
    for name in [name for name in form if len(form.get(name, "")) > MAX_DRAFT_LENGTH // 4]:
        if len(form.urlencode()) > MAX_DRAFT_LENGTH:
            del form[name]
    encoded_form = form.urlencode()
    return encoded_form if len(encoded_form) <= MAX_DRAFT_LENGTH else ""


def pop_draft(request: HttpRequest) -> QueryDict | None:
    """Remove and return the input that was saved for this page before the session expired."""
    if (draft_form := get_visit(request).draft_form) is not None:
        return QueryDict(draft_form)
    session = getattr(request, "session", {})
    if request.method != "GET" or session.get(SESSION_KEY, {}).get("path") != request.path:
        return None
    return QueryDict(session.pop(SESSION_KEY)["form"])


def get_unsaved_input(request: HttpRequest) -> list[str]:
    """Return the values of a same-origin form submission, so that the user can copy them."""
    is_same_origin = (
        request.META.get("HTTP_SEC_FETCH_SITE") == "same-origin"
        or (
            # Browsers send Fetch Metadata only to HTTPS sites and localhost.
            request.META.get("HTTP_ORIGIN") == f"{request.scheme}://{request.get_host()}"
        )
        or (embedding.COOKIE in request.COOKIES and embedding.has_valid_csrf_token(request))
    )
    submitted = remove_secrets(request.POST) if request.method == "POST" and is_same_origin else QueryDict()
    names = (name for name in submitted if name not in _EXCLUDED_FIELDS)
    return [text for name in names for text in submitted.getlist(name) if text.strip()]
