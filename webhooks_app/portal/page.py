"""What all pages have in common: who visits, what may be done, and how a refusal is told."""

import logging
from collections.abc import Callable
from functools import wraps
from secrets import token_urlsafe
from typing import Any, Final
from urllib.parse import urlsplit

from django.conf import settings
from django.contrib.auth.decorators import login_not_required
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render as render_template
from django.templatetags.static import static
from django.utils import timezone
from django.utils.translation import get_language_info, pgettext
from django.utils.translation import gettext_lazy as _
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt, csrf_protect
from django.views.decorators.debug import sensitive_post_parameters, sensitive_variables

from .. import conf
from ..actions.access.actor import (
    WEBHOOKS_MANAGE,
    WEBHOOKS_READ,
    WEBHOOKS_REPLAY,
    WEBHOOKS_SECRETS,
    Actor,
    require,
)
from ..actions.access.callers import count_requests, resolved_actor
from ..exceptions import ActionError, Conflict, InvalidRequest, NotFound, PermissionDenied, TooManyRequests
from ..ops.doctor.finding import Level
from ..ops.doctor.flow import check_tick
from . import embedding
from .refusals import words_for
from .typed import log_in, typed_texts

logger = logging.getLogger("webhooks_app.portal")

View = Callable[..., HttpResponse]

# Nothing of a page runs but its own scripts, and no other site may frame it.
POLICY: Final = (
    "default-src 'self'{static}; img-src 'self' data:{static}; base-uri 'none'; form-action 'self'; "
    "frame-ancestors 'self'{origins}"
)
_STATUS: Final[dict[type[ActionError], int]] = {
    NotFound: 404,
    PermissionDenied: 403,
    Conflict: 409,
    TooManyRequests: 429,
    InvalidRequest: 400,
}
# What a page says after something was done, by the word in its address.
DONE: Final = {
    "paused": _("Webhook paused. Events are held until you resume it."),
    "resumed": _("Webhook resumed. Held events are being sent."),
    "off": _("Webhook disabled. No events are sent until you enable it."),
    "on": _("Webhook enabled. You can now recover missed events."),
    "saved": _("Saved."),
    "deleted": _("The webhook was deleted."),
    "resent": _("Resent successfully."),
    "refused": _("The event was resent, but the attempt failed."),
    "replayed": _("The deliveries are queued and will be retried if they fail."),
    "partly": _(
        "Some deliveries were skipped because they are too old or the webhook no longer subscribes to them."
    ),
}
PARTLY: Final = {"refused", "partly"}

_MENU: Final = {
    "deliveries": "deliveries",
    "delivery": "deliveries",
    "events": "events",
    "security": "security",
}


def portal_view(view: View) -> View:
    """Exempt a view from `LoginRequiredMiddleware` and `ATOMIC_REQUESTS`.

    The portal authenticates visitors itself, because a portal link has no Django user. Actions
    manage their own transactions, so that no row stays locked during an outgoing request.
    Django's error reports omit the view's form data and variables, which can contain secrets.
    """
    view = sensitive_variables()(sensitive_post_parameters()(view))
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return login_not_required(view)


def page(view: View) -> View:
    """Turn a function of (request, actor, …) into a view for visitors whom the host knows."""

    @wraps(view)
    def answer(request: HttpRequest, actor: Actor | None, *args: Any, **kwargs: Any) -> HttpResponse:
        try:
            if actor is None or actor.scope == "platform":
                return _no_customer(request, actor)
            require(actor, WEBHOOKS_READ)
            request.buttons = _buttons(actor)  # type: ignore[attr-defined]
            _count(request, actor)
            return view(request, actor, *args, **kwargs)
        except ActionError as error:
            return refusal(request, error)

    # A session of a link has forms with a token of its own; all others are held to Django's rules.
    @csrf_exempt
    @never_cache
    @wraps(view)
    def visited(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        # A login goes first: a link that a stranger made somebody open must not hide that person's own pages.
        actor, user = resolved_actor(request), getattr(request, "user", None)
        if actor is None and (guest := embedding.visitor(request)):
            with embedding.language(request):
                if request.method != "POST" or embedding.is_own_form(request):
                    return finish(answer(request, guest, *args, **kwargs))
                return finish(ended(request))
        if actor is None and not (user and user.is_authenticated):
            return finish(ended(request)) if embedding.is_framed(request) else log_in(request)
        return finish(csrf_protect(answer)(request, actor, *args, **kwargs))

    return portal_view(visited)


def _no_customer(request: HttpRequest, actor: Actor | None) -> HttpResponse:
    """Reject a user without a tenant or partner. Developers and staff also see which setting applies."""
    message, fix = words_for(PermissionDenied("this account has no webhooks of its own", code="no_customer"))
    if conf.current().ACTOR_RESOLVER is None:
        hint = (
            'WEBHOOKS["ACTOR_RESOLVER"] is not set. Set it to the dotted path of a function that takes '
            "the request and returns the user's webhooks_app.Actor, or open the portal with a portal link."
        )
        logger.warning("The portal rejected a logged-in user. %s", hint)
    else:
        hint = (
            f'WEBHOOKS["ACTOR_RESOLVER"] returned {"a platform actor" if actor else "None"} for this user. '
            'The portal requires an Actor with the scope "tenant" or "partner".'
        )
    show_hint = settings.DEBUG or getattr(getattr(request, "user", None), "is_staff", False)
    return render(request, "problem", status=403, message=message, fix=hint if show_hint else fix)


def finish(response: HttpResponse) -> HttpResponse:
    """Say what browsers may do with a page, and which sites may frame it."""
    origins = "".join(f" {origin.rstrip('/')}" for origin in conf.current().PORTAL_ORIGINS)
    response["Content-Security-Policy"] = POLICY.format(static=_static_host(), origins=origins)
    response["Referrer-Policy"] = "same-origin"
    # The policy says it, for several sites; the older header cannot.
    response.xframe_options_exempt = True
    return response


def _count(request: HttpRequest, actor: Actor) -> None:
    """Count a request as the REST API does; each form is an operation that costs much."""
    place = request.resolver_match
    operation = (
        f"portal {place.url_name} {place.kwargs.get('verb', '')}"
        if place and request.method == "POST"
        else ""
    )
    limit = count_requests(actor, operation=operation)
    if limit and limit.is_reached:
        raise TooManyRequests("too many requests", limit=limit.bucket, retry_after=limit.reset)


def _static_host() -> str:
    """Return the CSP source for static files, or "" if they are served from the same origin."""
    parts = urlsplit(static("webhooks_app/portal.css"))
    return f" {parts.scheme or 'https'}://{parts.netloc}" if parts.netloc else ""


def refusal(request: HttpRequest, error: ActionError) -> HttpResponse:
    """Return a page that says why something cannot be done, and what helps."""
    status = next((status for kind, status in _STATUS.items() if isinstance(error, kind)), 400)
    message, fix = words_for(error)
    return render(request, "problem", status=status, message=message, fix=fix)


def ended(request: HttpRequest) -> HttpResponse:
    """Return the page of a session that is over, with what was typed: there is no login within a frame."""
    return render(request, "ended", status=403, texts=typed_texts(request))


def render(request: HttpRequest, page: str, /, *, status: int = 200, **context: Any) -> HttpResponse:
    """Render a page. Hosts may replace its template, such as `base.html` to have it in their own layout."""
    place = request.resolver_match
    done = request.GET.get("done", "") if request.method == "GET" else ""
    common = {
        "zone": timezone.get_current_timezone_name(),
        **_language(),
        "is_delayed": is_delayed,
        **getattr(request, "buttons", {}),
        "done": DONE.get(done, ""),
        "is_partly": done in PARTLY,
        "once": token_urlsafe(12),
        "menu": _MENU.get(place.url_name or "", "webhooks") if place else "",
    }
    if getattr(request, "has_link", False):
        common["csrf_token"] = embedding.form_token(request)
    template = f"webhooks_app/portal/{page}.html"
    return render_template(request, template, {**common, **context}, status=status)


def _language() -> dict[str, Any]:
    """Return the language that the page is in: English, where there is no catalogue of the visitor's."""
    code = pgettext("language of the page", "en")
    return {"lang": code, "is_rtl": get_language_info(code)["bidi"]}


def is_delayed() -> bool:
    """Whether events wait because of us: nobody is to look for that fault at home."""
    return any(each.level is Level.FAILED for each in check_tick(timezone.now()))


def _buttons(actor: Actor) -> dict[str, bool]:
    """Return which buttons are shown; the actions ask again."""
    return {
        "may_manage": actor.may(WEBHOOKS_MANAGE),
        "may_replay": actor.may(WEBHOOKS_REPLAY),
        "may_renew": actor.may(WEBHOOKS_SECRETS),
    }
