"""Views for /v1/portal-links, which give portal access to users of a separate application."""

from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.access.actor import VIEW_PERMISSIONS
from ...actions.access.portal_links import revoke_link
from ...actions.access.portal_pages import create_link_to_page
from ...conf.routing import PORTAL, is_included
from ..account_prefix import check_owner
from ..exceptions import ApiError
from ..schema import Operation
from ..serializers import portal as serializers
from .base import ApiViewSet


@extend_schema(tags=["Portal"])
class PortalLinkViewSet(ApiViewSet):
    """Links to the portal."""

    @Operation(
        "createPortalLink",
        staff_permissions=("change_endpoint", *sorted(VIEW_PERMISSIONS)),
        request=serializers.PortalLinkCreate,
        response=serializers.PortalLink,
        status=201,
        errors=("tenant_not_found", "partner_not_found"),
        is_expensive=True,
        shown_once=frozenset({"link"}),
    )
    def create(self, request: Request) -> Response:
        """Create a link to the portal.

        The link can be opened once. Until the link expires, it gives access to the webhooks of the tenant or
        partner. Embed it in your page with `<webhook-portal src="…">`.
        """
        if not is_included(PORTAL):
            raise ApiError(
                "misconfigured",
                "The portal is not included in this site's URLconf.",
                fix='Add path("webhooks/portal/", include("webhooks_app.portal.urls")).',
            )
        values = self.validated_data()
        check_owner(request, values)
        link, url = create_link_to_page(self.actor, request, **values)
        return self.respond(link.row, link=url)

    @Operation(
        "deletePortalLink",
        staff_permissions=("change_endpoint",),
        status=204,
        errors=("portal_link_not_found",),
    )
    def destroy(self, request: Request, id: str) -> Response:
        """Delete a link to the portal.

        If the link has been opened, its portal session ends too.
        """
        revoke_link(self.actor, id)
        return self.respond()
