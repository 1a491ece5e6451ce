"""Links to the portal, as the API takes and shows them."""

from typing import Any, ClassVar

from rest_framework import serializers

from ...actions.access.actor import WEBHOOKS_MANAGE, WEBHOOKS_READ
from ...actions.access.portal_links import LONGEST
from ...actions.endpoints.fields import MAX_ID
from ...models import ApiKey
from .fields import Array, Moment, Strict, Text, Whole


class PortalLinkCreate(Strict):
    """Whose webhooks the link shows, and what may be done there."""

    required_fields: ClassVar = ()
    tenant_id = Text(max_length=MAX_ID, trim_whitespace=False, help_text="Default: the key's tenant.")
    partner_id = Text(max_length=MAX_ID, trim_whitespace=False, help_text="Instead of a tenant.")
    permissions = Array(
        child=Text(max_length=MAX_ID),
        max_length=50,
        example=f'["{WEBHOOKS_MANAGE}"]',
        help_text=f"Permissions that your key has: `{WEBHOOKS_READ}` shows everything, `{WEBHOOKS_MANAGE}` "
        f"also changes it. Default: `{WEBHOOKS_READ}`.",
    )
    expires_in = Whole(min_value=60, max_value=LONGEST, default=LONGEST, help_text="In seconds.")


class PortalLink(serializers.Serializer):
    """A link to the portal, good once."""

    id = serializers.CharField(source="public_id")
    link = serializers.CharField(required=False, help_text="The link. It is returned only once.")
    secret_replayed = serializers.BooleanField(
        required=False, help_text="`false`, instead of `link`, if the request is repeated."
    )
    expires_at = Moment(help_text="When the link and what it opened end.")

    def to_representation(self, row: ApiKey) -> dict[str, Any]:
        """Return it with the link, which no row has."""
        return {
            "id": row.public_id,
            **self.context,
            "expires_at": self.fields["expires_at"].to_representation(row.expires_at),
        }
