"""Pages around actions, in the look of Django's own."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from django import forms
from django.contrib import messages
from django.contrib.admin import helpers
from django.contrib.admin.utils import flatten_fieldsets
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.template.response import TemplateResponse
from django.urls import reverse
from django.utils import timezone
from django.utils.cache import add_never_cache_headers
from django.utils.html import format_html

from ..actions.access.actor import Actor
from ..actions.endpoints.keys import NewKeys
from ..exceptions import ActionError
from ..models import Attempt, Endpoint, Job
from ..pages import texts
from ..pages.forms import refuse
from . import display
from .base import WebhooksAdmin, staff_actor, tell_attempt
from .forms import ActionForm

# The hidden field of a form whose count was confirmed.
CONFIRMED = "confirmed"


@dataclass(frozen=True, slots=True)
class Offer:
    """Values that many choose: one press confirms them, for so many deliveries."""

    name: str
    values: dict[str, str]
    total: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """A page that explains an action and asks for its values, and the function that runs it.

    `run` takes the actor, the object and the form's values, and returns the message to show, the job that it
    began, the attempt that it made, or the new keys to show. With `count`, the page first shows how many
    deliveries are selected, and with `offers` the counts of what many choose. Afterwards one is back at the
    object, or at the overview if the action `leads_to_overview`.
    """

    title: str
    text: str
    button: str
    run: Callable[[Actor, Any, dict[str, Any]], str | Job | Attempt | NewKeys]
    form: type[forms.Form] = forms.Form
    count: Callable[[Actor, Any, dict[str, Any]], int] | None = None
    offers: Callable[[Actor, Any], list[Offer]] | None = None
    leads_to_overview: bool = False
    # Whether the success message links to the endpoint's recovery page.
    suggests_recovery: bool = False


def action_page(
    page: WebhooksAdmin,
    request: HttpRequest,
    action: Action,
    *,
    obj: Any = None,
    initial: dict[str, Any] | None = None,
) -> HttpResponse:
    """Show an action's form (GET) or run it (POST); the caller has checked the permission.

    Args:
        obj: what the action is about; None: rows that its form selects.
        initial: values of the form.
    """
    place, keys = ("changelist", []) if obj is None else ("change", [obj.pk])
    back = display.admin_url(page.admin_site, f"{page.opts.model_name}_{place}", *keys)
    if action.leads_to_overview:
        back = reverse("admin:app_list", args=[page.opts.app_label], current_app=page.admin_site.name)
    form = action.form(request.POST if request.method == "POST" else None, initial=initial)
    text, button, counted = action.text, action.button, False
    if action.count:
        button = "Count"
    if form.is_valid():
        actor, values = staff_actor(request), form.cleaned_data
        try:
            if action.count and CONFIRMED not in request.POST:
                total = action.count(actor, obj, values)
                text = f"Selected deliveries: {total:,}." if total else "No delivery is selected."
                button, counted = action.button if total else "", True
            else:
                result = action.run(actor, obj, values)
                if obj is not None:
                    page.log_change(request, obj, action.title)
                if isinstance(result, NewKeys):
                    return keys_page(page, request, obj, result)
                result = _with_recovery_link(page, obj, result) if action.suggests_recovery else result
                return redirect(_tell(page, request, result) or back)
        except ActionError as error:
            refuse(form, error)
    offers = action.offers(staff_actor(request), obj) if action.offers and request.method == "GET" else []
    words = {
        "title": action.title,
        "action_name": action.button,
        "text": text,
        "button": button,
        "counted": counted,
        "back": back,
    }
    return render(page, request, "action", obj, form=form, confirmed=CONFIRMED, offers=offers, **words)


def _tell(page: WebhooksAdmin, request: HttpRequest, result: str | Job | Attempt) -> str | None:
    """Say what came of an action; return the URL where one can watch it go on."""
    if isinstance(result, Job):
        messages.success(request, "It has begun. You may leave this page, it goes on.")
        may_see = request.user.has_perm("webhooks_app.view_job")
        return display.admin_url(page.admin_site, "job_change", result.pk) if may_see else None
    if isinstance(result, Attempt):
        tell_attempt(request, "Test", result)
    else:
        messages.success(request, result)
    return None


def _with_recovery_link(page: WebhooksAdmin, endpoint: Endpoint, message: object) -> str:
    url = display.recover_url(page.admin_site, endpoint, timezone.now())
    return format_html('{} You can also <a href="{}">recover what it missed</a>.', message, url)


def keys_page(page: WebhooksAdmin, request: HttpRequest, obj: Any, keys: NewKeys) -> HttpResponse:
    """Show what the receiver of a webhook needs to verify its requests."""
    what = "secret" if keys.secret else "public key"
    return secret_page(page, request, obj, what=what, secret=keys.secret, public_keys=keys.public_keys)


def secret_page(
    page: WebhooksAdmin,
    request: HttpRequest,
    obj: Any,
    *,
    what: str,
    secret: str | None,
    public_keys: Sequence[str] = (),
) -> HttpResponse:
    """Show a secret in the answer to the request that made it; no cookie, redirect or cache holds it."""
    shown = {"what": what, "secret": secret, "public_keys": public_keys}
    response = render(page, request, "shown_once", obj, title=f"New {what}", **shown)
    response.render()  # here: the report of an error leaves out what the view's own frames know
    add_never_cache_headers(response)
    response["Referrer-Policy"] = "no-referrer"
    return response


def render(
    page: WebhooksAdmin, request: HttpRequest, template: str, obj: Any, **context: Any
) -> TemplateResponse:
    """Render a template of this admin about an object, or about several (None)."""
    common = {
        **page.admin_site.each_context(request),
        "opts": page.opts,
        "original": obj,
        "subtitle": obj and texts.called(obj),
        "media": page.media,
    }
    request.current_app = page.admin_site.name
    return TemplateResponse(request, f"admin/webhooks_app/{template}.html", {**common, **context})


def change_form(
    page: WebhooksAdmin, request: HttpRequest, form: ActionForm, fieldsets: Any, *, editable: bool = True
) -> HttpResponse:
    """Render a form as Django's change form; what is not in the form is read-only."""
    obj = form.instance if form.instance.pk else None
    readonly = [name for name in flatten_fieldsets(fieldsets) if not editable or name not in form.fields]
    admin_form = helpers.AdminForm(form, fieldsets, {}, readonly, model_admin=page)
    verb = ("Change" if editable else "View") if obj else "Add"
    context = {
        **page.admin_site.each_context(request),
        "title": f"{verb} {page.opts.verbose_name}",
        "subtitle": obj and texts.called(obj),
        "adminform": admin_form,
        "original": obj,
        "is_popup": False,
        "media": page.media + admin_form.media,
        "inline_admin_formsets": [],
        "errors": helpers.AdminErrorList(form, []),
        "preserved_filters": page.get_preserved_filters(request),
        "show_save_and_add_another": False,
        "show_save_and_continue": False,
    }
    return page.render_change_form(request, context, add=obj is None, change=obj is not None, obj=obj)
