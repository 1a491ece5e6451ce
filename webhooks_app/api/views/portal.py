"""/v1/portal-links: let your customers into the portal from pages that have a login of their own."""

from urllib.parse import urlsplit

from django.urls import NoReverseMatch
from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import READING
from ...actions.access.portal_links import create_link, revoke_link
from ...routing import reverse_url
from ..exceptions import ApiError
from ..schema import Operation
from ..serializers import portal as shapes
from .base import ApiViewSet


@extend_schema(tags=["Portal"])
class PortalLinkViewSet(ApiViewSet):
    """Links to the portal."""

    @Operation(
        "createPortalLink",
        staff=("change_endpoint", *sorted(READING)),
        request=shapes.PortalLinkCreate,
        response=shapes.PortalLink,
        status=201,
        errors=("tenant_not_found", "partner_not_found"),
        costly=True,
        shown_once=frozenset({"link"}),
    )
    def create(self, request: Request) -> Response:
        """Create a link to the portal.

        Whoever opens the link first sees the webhooks of this tenant or partner, until it expires. Show it in
        your own page with `<webhook-portal src="…">`.
        """
        try:
            place = reverse_url("webhooks_portal:enter", ["TOKEN"], request=request)
        except NoReverseMatch:
            raise ApiError(
                "misconfigured",
                "The portal is not in the URLs of this site.",
                fix='Add path("webhooks/portal/", include("webhooks_app.portal.urls")).',
            ) from None
        made = create_link(self.actor, **self.validated_data())
        site = conf.current().SITE_URL or request.build_absolute_uri("/")
        parts = urlsplit(site)
        url = f"{parts.scheme}://{parts.netloc}{place.replace('TOKEN', made.token)}"
        return self.respond(made.row, link=url)

    @Operation("deletePortalLink", staff=("change_endpoint",), status=204, errors=("portal_link_not_found",))
    def destroy(self, request: Request, id: str) -> Response:
        """Delete a link to the portal.

        Also ends the session that it opened.
        """
        revoke_link(self.actor, id)
        return self.respond()
