"""Views that confirm and run actions, styled like Django's admin pages."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, cast

from django import forms
from django.apps import apps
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
from ..pages.endpoint_form.base import SectionedForm
from ..pages.forms import add_action_errors
from . import display
from .base import WebhooksAdmin, report_attempt, staff_actor
from .forms import ActionForm

# Name of the hidden field that is submitted when the user confirms the count.
CONFIRMED = "confirmed"


@dataclass(frozen=True, slots=True)
class Preset:
    """Common form values that the user can submit with one click. `total` is the number of matches."""

    name: str
    values: dict[str, str]
    total: int
    description: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """Describes an action page.

    Attributes:
        run: Called with the actor, the object and the form's cleaned data. Returns a success message, a job,
            an attempt or new keys.
        count: If set, the page shows the number of matching deliveries and asks for confirmation.
        presets: Returns one-click choices to show above the form.
        redirects_to_overview: Whether to redirect to the overview instead of the object afterwards.
    """

    title: str
    text: str
    button: str
    run: Callable[[Actor, Any, dict[str, Any]], str | Job | Attempt | NewKeys]
    form: type[forms.Form] = forms.Form
    count: Callable[[Actor, Any, dict[str, Any]], int] | None = None
    presets: Callable[[Actor, Any], list[Preset]] | None = None
    redirects_to_overview: bool = False
    # Whether the success message links to the endpoint's recovery page.
    suggests_recovery: bool = False


def handle_action_page(
    page: WebhooksAdmin,
    request: HttpRequest,
    action: Action,
    *,
    obj: Any = None,
    initial: dict[str, Any] | None = None,
) -> HttpResponse:
    """Show an action's form on GET and run the action on POST. The caller must check permissions.

    Args:
        obj: The object to act on, or None if the form selects the rows.
        initial: The form's initial data.
    """
    view_name, keys = ("changelist", []) if obj is None else ("change", [obj.pk])
    return_url = display.admin_url(page.admin_site, f"{page.opts.model_name}_{view_name}", *keys)
    if action.redirects_to_overview:
        return_url = reverse("admin:app_list", args=[page.opts.app_label], current_app=page.admin_site.name)
    form = action.form(request.POST if request.method == "POST" else None, initial=initial)
    text, button, counted = action.text, action.button, False
    if action.count:
        button = "Count"
    if form.is_valid():
        actor, values = staff_actor(request), form.cleaned_data
        try:
            if action.count and CONFIRMED not in request.POST:
                total = action.count(actor, obj, values)
                text = f"Selected deliveries: {total:,}." if total else "No deliveries match your selection."
                button, counted = action.button if total else "", True
            else:
                result = action.run(actor, obj, values)
                if obj is not None:
                    page.log_change(request, obj, action.title)
                if isinstance(result, NewKeys):
                    return render_keys_page(page, request, obj, result)
                result = _add_recovery_link(page, obj, result) if action.suggests_recovery else result
                return redirect(_report_result(page, request, result) or return_url)
        except ActionError as error:
            add_action_errors(form, error)
    presets = action.presets(staff_actor(request), obj) if action.presets and request.method == "GET" else []
    context = {
        "title": action.title,
        "action_name": action.button,
        "text": text,
        "button": button,
        "counted": counted,
        "return_url": return_url,
    }
    return render(page, request, "action", obj, form=form, confirmed=CONFIRMED, presets=presets, **context)


def _report_result(page: WebhooksAdmin, request: HttpRequest, result: str | Job | Attempt) -> str | None:
    """Show the action's result as a message. Return the job's URL if there is one that the user can view."""
    if isinstance(result, Job):
        messages.success(request, "The job has started and will continue if you leave this page.")
        may_see = request.user.has_perm("webhooks_app.view_job")
        return display.admin_url(page.admin_site, "job_change", result.pk) if may_see else None
    if isinstance(result, Attempt):
        report_attempt(request, "Test", result)
    else:
        messages.success(request, result)
    return None


def _add_recovery_link(page: WebhooksAdmin, endpoint: Endpoint, message: object) -> str:
    url = display.recover_url(page.admin_site, endpoint, timezone.now())
    return format_html('{} You can also <a href="{}">recover missed events</a>.', message, url)


def render_keys_page(page: WebhooksAdmin, request: HttpRequest, obj: Any, keys: NewKeys) -> HttpResponse:
    """Show the secret or public keys that the receiver needs to verify requests."""
    if not keys.secret and not keys.public_keys:
        messages.success(request, "The webhook was saved. It uses the existing secret.")
        return redirect(display.admin_url(page.admin_site, "endpoint_change", obj.pk))
    label = "secret" if keys.secret else "public key"
    return render_secret_page(
        page, request, obj, label=label, secret=keys.secret, public_keys=keys.public_keys
    )


def render_secret_page(
    page: WebhooksAdmin,
    request: HttpRequest,
    obj: Any,
    *,
    label: str,
    secret: str | None,
    public_keys: Sequence[str] = (),
) -> HttpResponse:
    """Show a new secret directly in the response, so that it is never stored in a cookie, URL or cache."""
    context = {"secret_label": label, "secret": secret, "public_keys": public_keys}
    response = render(page, request, "shown_once", obj, title=f"New {label}", **context)
    # Render inside the view, where sensitive_variables() hides the secret from error reports.
    response.render()
    add_never_cache_headers(response)
    response["Referrer-Policy"] = "no-referrer"
    return response


def render(
    page: WebhooksAdmin, request: HttpRequest, template: str, obj: Any, **context: Any
) -> TemplateResponse:
    """Render one of the app's admin templates. `obj` is None for a bulk action."""
    common = {
        **page.admin_site.each_context(request),
        "opts": page.opts,
        "original": obj,
        "subtitle": obj and texts.get_display_name(obj),
        "media": page.media,
        "is_unfold": apps.is_installed("unfold"),
    }
    request.current_app = page.admin_site.name
    return TemplateResponse(request, f"admin/webhooks_app/{template}.html", {**common, **context})


def render_sectioned_form(
    page: WebhooksAdmin,
    request: HttpRequest,
    form: SectionedForm,
    details: Any = (),
    *,
    editable: bool = True,
) -> HttpResponse:
    """Render an add or change page with the form, followed by the read-only fieldsets in `details`."""
    details_form: Any = forms.modelform_factory(page.model, ActionForm, fields=())(instance=form.instance)
    response: Any = change_form(page, request, details_form, details, editable=editable)
    # The explicit URL drops the fragment of a link to a field, which would scroll past the error summary.
    response.context_data.update(
        form=form, editable=editable, show_save=False, form_url=request.get_full_path()
    )
    return cast(HttpResponse, response)


def change_form(
    page: WebhooksAdmin, request: HttpRequest, form: ActionForm, fieldsets: Any, *, editable: bool = True
) -> HttpResponse:
    """Render a form with Django's change form template. Fields that are not in the form are read-only."""
    obj = form.instance if form.instance.pk else None
    readonly = [name for name in flatten_fieldsets(fieldsets) if not editable or name not in form.fields]
    admin_form = helpers.AdminForm(form, fieldsets, {}, readonly, model_admin=page)
    action = ("Change" if editable else "View") if obj else "Add"
    context = {
        **page.admin_site.each_context(request),
        "title": f"{action} {page.opts.verbose_name}",
        "subtitle": obj and texts.get_display_name(obj),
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
