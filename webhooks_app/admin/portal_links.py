"""The admin page that creates a single-use link to the customer portal."""

from dataclasses import replace

from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse

from ..actions.access.actor import WEBHOOKS_MANAGE, WEBHOOKS_READ, WEBHOOKS_REPLAY
from ..actions.access.portal_links import MAX_LIFETIME_SECONDS
from ..actions.access.portal_pages import create_link_to_page
from ..conf.routing import PORTAL, is_included
from ..exceptions import ActionError, ConfigurationError
from ..models import Endpoint
from ..pages.endpoint_form.base import Data, Fields, SectionedForm, Values
from ..pages.endpoint_form.fields import SelectField
from .base import WebhooksAdmin, staff_actor
from .customer_names import get_name_or_id, warn_about_partner_case, warn_about_unknown_tenant
from .endpoint_sections import OwnerSection
from .pages import render


class LinkSection(OwnerSection):
    """The customer, the access level and the lifetime of a link."""

    def get_fields(self) -> Fields:
        """Return the fields."""
        access_levels = {
            WEBHOOKS_READ: "View only",
            WEBHOOKS_REPLAY: "View, test, resend and recover",
            WEBHOOKS_MANAGE: "Full access",
        }
        lifetimes = {str(MAX_LIFETIME_SECONDS): "1 hour", "900": "15 minutes", "300": "5 minutes"}
        return {
            **super().get_fields(),
            "permissions": SelectField("Access", access_levels),
            "expires_in": SelectField("Valid for", lifetimes),
        }

    def apply(self, data: Data, values: Values) -> None:
        """Set the arguments of `create_link()` and the environment."""
        super().apply(data, values)
        values["permissions"] = [data["permissions"] or WEBHOOKS_READ]
        values["expires_in"] = int(data["expires_in"] or MAX_LIFETIME_SECONDS)


class LinkForm(SectionedForm[Endpoint]):
    """The form for a new portal link."""

    basic_section_classes = (LinkSection,)


def render_portal_link_page(model_admin: WebhooksAdmin, request: HttpRequest) -> HttpResponse:
    """Show the form, or create a link and show it once."""
    if not model_admin.has_change_permission(request):
        raise PermissionDenied
    title = "Create portal link"
    if not is_included(PORTAL):
        return render(model_admin, request, "portal_link", None, title=title)
    form = LinkForm(request.POST if request.method == "POST" else None)
    if not form.is_bound:
        form.initial = {name: request.GET.get(name) for name in ("tenant_id", "partner_id", "environment")}
    if form.is_valid():
        values = form.values()
        # The form trims its input, but a prefilled ID is exact. A trimmed one could name another tenant.
        if values.get("tenant_id") and request.POST["tenant_id"] == request.GET.get("tenant_id"):
            values["tenant_id"] = request.GET["tenant_id"]
        actor = replace(staff_actor(request), environment=values.pop("environment") or "live")
        try:
            link, url = create_link_to_page(actor, request, **values)
        except ActionError as error:
            form.add_action_error(error)
        except ConfigurationError as error:
            form.add_error(None, str(error))
        else:
            if values.get("tenant_id"):
                warn_about_unknown_tenant(request, values["tenant_id"], only_names=True)
            warn_about_partner_case(request, values.get("partner_id") or None)
            # Render inside the view, where sensitive_variables() hides the link from error reports.
            return render(
                model_admin,
                request,
                "portal_link",
                None,
                title="Portal link",
                link=link.row,
                url=url,
                customer_name=get_name_or_id(values.get("tenant_id") or ""),
            ).render()
    return render(model_admin, request, "portal_link", None, title=title, form=form)
