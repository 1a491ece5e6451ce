"""The pages that suspend and resume a tenant or partner. A tenant needs no row for them."""

from django.core.exceptions import PermissionDenied, ValidationError
from django.http import Http404, HttpRequest, HttpResponse
from django.template.defaultfilters import pluralize
from django.utils.http import urlencode

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.suspensions import resume_owner, select_held_by, suspend_owner
from ..core.text.readable import make_readable
from ..db.tenancy import is_suspended
from ..models import Partner, Tenant
from . import display
from .base import WebhooksAdmin
from .customer_names import get_name_or_id
from .pages import Action, handle_action_page

Owner = Tenant | Partner


def find_suspension_link(
    model_admin: WebhooksAdmin, request: HttpRequest, owner: Owner
) -> dict[str, str] | None:
    """Return the label and URL of Suspend or Resume, if the user may use it. `owner` may be unsaved."""
    if not _may_suspend(model_admin, request, owner):
        return None
    verb = "resume" if owner.suspended_at else "suspend"
    url = display.admin_url(model_admin.admin_site, f"{owner._meta.model_name}_{verb}")
    return {"label": verb.capitalize(), "url": f"{url}?{urlencode({'id': owner.pk})}"}


def _may_suspend(model_admin: WebhooksAdmin, request: HttpRequest, owner: Owner) -> bool:
    if not owner._state.adding:
        return model_admin.has_change_permission(request, owner)
    # A project's `get_queryset()` may have hidden the row.
    is_hidden = type(owner)._default_manager.using(conf.current().DATABASE).filter(pk=owner.pk).exists()
    return (
        not is_hidden
        and model_admin.has_change_permission(request)
        and model_admin.has_add_permission(request)
    )


def handle_suspension_page(
    model_admin: WebhooksAdmin, request: HttpRequest, *, suspend: bool
) -> HttpResponse:
    """Ask for confirmation, then suspend or resume the owner that the parameter `id` names."""
    owner_id = request.GET.get("id", "")
    try:
        model_admin.opts.pk.clean(owner_id, None)
    except ValidationError:
        raise Http404("There is no such ID.") from None
    stored = model_admin.get_object(request, owner_id)
    owner = stored or model_admin.model(pk=owner_id)
    if not _may_suspend(model_admin, request, owner):
        raise PermissionDenied
    is_tenant = isinstance(owner, Tenant)
    name = make_readable(get_name_or_id(owner_id) if is_tenant else owner_id)
    endpoints = _count_endpoints(owner)
    if suspend:
        others = "Partner and platform" if is_tenant else "Platform"
        text = (
            f"This holds all deliveries to {endpoints} until you resume {name}. No events are lost. "
            f"{others} endpoints still get its events."
        )
        action = Action(
            title=f"Suspend {name}", text=text, button="Suspend", run=lambda actor, *_: _suspend(actor, owner)
        )
    else:
        text = f"This sends the held and new events to {endpoints}."
        action = Action(
            title=f"Resume {name}", text=text, button="Resume", run=lambda actor, *_: _resume(actor, owner)
        )
    has_customer_page = is_tenant and request.user.has_perm("webhooks_app.view_endpoint")
    site = model_admin.admin_site
    return_url = (
        display.customer_url(site, owner_id)
        if has_customer_page
        else display.admin_url(site, f"{owner._meta.model_name}_changelist")
    )
    return handle_action_page(model_admin, request, action, obj=stored, return_url=return_url)


def _count_endpoints(owner: Owner) -> str:
    count = select_held_by(type(owner), owner.pk).count()
    return f"{count:,} endpoint{pluralize(count)}"


def _suspend(actor: Actor, owner: Owner) -> str:
    suspend_owner(actor, type(owner), owner.pk)
    return f"The {owner._meta.verbose_name} is suspended."


def _resume(actor: Actor, owner: Owner) -> str:
    resume_owner(actor, type(owner), owner.pk)
    partner = owner.partner if isinstance(owner, Tenant) else None
    if partner and partner.suspended_at:
        return "The tenant was resumed, but its events stay held, because its partner is suspended."
    if is_suspended(owner.pk, None) if isinstance(owner, Tenant) else is_suspended(None, owner.pk):
        return f"The {owner._meta.verbose_name} was resumed, but your TENANCY class still suspends it."
    return f"The {owner._meta.verbose_name} was resumed. Held events and new events will be sent."
