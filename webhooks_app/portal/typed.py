"""What somebody has typed is not lost when the login has ended meanwhile."""

from typing import Final

from django.contrib.auth.views import redirect_to_login
from django.http import HttpRequest, HttpResponse, QueryDict
from django.views.decorators.csrf import csrf_protect

from ..routing import reverse_url

KEY: Final = "webhooks_portal_typed"
# Some keep sessions in a cookie.
LONGEST: Final = 3_000
_OURS: Final = {"csrfmiddlewaretoken", "once", "seen", "check", "confirmed", "password"}
# Pages that show the form which is sent to them.
_FORMS: Final = {"add", "settings", "secret", "recover"}


def log_in(request: HttpRequest) -> HttpResponse:
    """Ask for a login; after it comes the page that was asked for, or the form as it was filled in."""
    if request.method != "POST":
        return redirect_to_login(request.get_full_path())
    place = request.resolver_match
    if place is None or place.url_name not in _FORMS:
        return redirect_to_login(reverse_url("webhooks_portal:webhooks", request=request))
    answer: HttpResponse = csrf_protect(_keep)(request)
    return answer


def _keep(request: HttpRequest) -> HttpResponse:
    """Keep the form in the session, which a login takes over. Only our own pages may fill it in."""
    form = request.POST.copy()
    form.pop("password", None)
    text = form.urlencode()
    if len(text) <= LONGEST and hasattr(request, "session"):
        request.session[KEY] = {"path": request.path, "form": text}
    return redirect_to_login(request.path)


def typed(request: HttpRequest) -> QueryDict | None:
    """Return what was typed into this page's form before the login, once."""
    session = getattr(request, "session", {})
    if request.method != "GET" or session.get(KEY, {}).get("path") != request.path:
        return None
    return QueryDict(session.pop(KEY)["form"])


def typed_texts(request: HttpRequest) -> list[str]:
    """Return the texts of a form of ours, for a page that has none: one can copy them."""
    is_ours = request.META.get("HTTP_SEC_FETCH_SITE") == "same-origin"
    given = request.POST if request.method == "POST" and is_ours else QueryDict()
    names = (name for name in given if name not in _OURS)
    return [text for name in names for text in given.getlist(name) if text.strip()]
