"""Keep a form's input as a draft if the session expires or the account changes before it is submitted.

For a user with a Django login, the draft is stored in the session. For a visitor who came through a portal
link, `link_drafts` stores it in a cookie. Drafts never contain secrets.
"""

from typing import Final

from django.contrib.auth.views import redirect_to_login
from django.http import HttpRequest, HttpResponse, QueryDict
from django.views.decorators.csrf import csrf_protect

from ..conf.routing import reverse_url
from ..pages.endpoint_form.form import SWITCH_PARAMETER
from ..pages.endpoint_form.merging import FINGERPRINTS_FIELD
from ..pages.endpoint_form.secrets import remove_secrets
from . import embedding, form_marks, link_drafts
from .destination_types import TYPE_FIELD
from .duplicates import ORIGINAL_FIELD
from .visit import get_visit

SESSION_KEY: Final = "webhooks_portal_typed"
# The draft must fit in a cookie, because some projects use cookie-based sessions.
MAX_DRAFT_LENGTH: Final = 3_000
# `get_unsaved_input()` omits these inputs. They hold tokens and selections, not text that the user would want
# to copy.
_EXCLUDED_FIELDS: Final = {
    "csrfmiddlewaretoken",
    form_marks.FIELD_NAME,
    "once",
    "seen",
    FINGERPRINTS_FIELD,
    "check",
    "confirmed",
    "auth_method",
    "format",
    "method",
    "policy",
    "overlap",
    "pull",
    ORIGINAL_FIELD,
    SWITCH_PARAMETER,
    TYPE_FIELD,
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
    if not _is_restorable(request):
        return ""
    account = embedding.find_account(embedding.get_session_secret(request))
    if account is None or not form_marks.is_valid_link_form(request, account):
        return ""
    encoded_form = _encode_draft(request)
    draft = link_drafts.LinkDraft(request.path, encoded_form)
    return encoded_form and link_drafts.sign_draft(draft, account.digest)


def encode_rejected_form(request: HttpRequest) -> str:
    """Return a draft of a form that was shown for another account, or "" if it cannot be restored."""
    digest = form_marks.get_account_digest(request.POST)
    if not digest or not _is_restorable(request) or not _is_same_origin(request):
        return ""
    encoded_form = _encode_draft(request)
    if embedding.is_link_form(request):
        draft = link_drafts.LinkDraft(request.path, encoded_form)
        return encoded_form and link_drafts.sign_draft(draft, digest)
    return encoded_form if hasattr(request, "session") else ""


def store_rejected_form(request: HttpRequest, response: HttpResponse, draft: str) -> None:
    """Keep the result of `encode_rejected_form()` until the form is opened for its own account."""
    if embedding.is_link_form(request):
        link_drafts.store_draft(request, response, draft)
    else:
        request.session[SESSION_KEY] = {"path": request.path, "form": draft}


def _is_restorable(request: HttpRequest) -> bool:
    match = request.resolver_match
    if request.method != "POST" or match is None:
        return False
    return match.url_name in _RESTORABLE_VIEWS and not _is_recover_button(request)


def _is_recover_button(request: HttpRequest) -> bool:
    """Return whether the form is a button that states a number of events. It has no input from the user."""
    return "expected" in request.POST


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
    """Remove and return the input that was saved for this page and account."""
    visit = get_visit(request)
    if visit.draft_form is not None:
        return QueryDict(visit.draft_form)
    session = getattr(request, "session", {})
    if session.get(SESSION_KEY, {}).get("path") != request.path:
        return None
    draft = QueryDict(session[SESSION_KEY]["form"])
    if form_marks.is_for_another_account(draft, visit.actor):
        return None
    del session[SESSION_KEY]
    # A submitted form replaces the draft.
    return None if request.method == "POST" else draft


def get_unsaved_input(request: HttpRequest) -> list[str]:
    """Return the values of a same-origin form submission, so that the user can copy them."""
    if request.method != "POST" or _is_recover_button(request) or not _is_same_origin(request):
        return []
    submitted = remove_secrets(request.POST)
    names = (name for name in submitted if name not in _EXCLUDED_FIELDS)
    # Browsers submit a selected checkbox as "on".
    return [text for name in names for text in submitted.getlist(name) if text.strip() not in ("", "on")]


def _is_same_origin(request: HttpRequest) -> bool:
    if request.META.get("HTTP_SEC_FETCH_SITE") == "same-origin":
        return True
    # Browsers send Fetch Metadata only to HTTPS sites and localhost.
    if request.META.get("HTTP_ORIGIN") == f"{request.scheme}://{request.get_host()}":
        return True
    actor = get_visit(request).actor
    if actor is not None and form_marks.is_signed_for_user(request, actor):
        return True
    return embedding.COOKIE in request.COOKIES and (
        embedding.has_valid_csrf_token(request) or form_marks.is_signed_for_browser(request)
    )
