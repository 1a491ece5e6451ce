"""Serializers for portal links."""

from typing import Any, ClassVar

from rest_framework import serializers

from ...actions.access.actor import WEBHOOKS_MANAGE, WEBHOOKS_READ
from ...actions.access.portal_links import MAX_LIFETIME_SECONDS
from ...actions.access.portal_pages import MAX_PAGE_LENGTH
from ...actions.endpoints.fields import MAX_ID_LENGTH
from ...models import ApiKey
from .fields import Array, Integer, StrictSerializer, Text, Timestamp


class PortalLinkCreate(StrictSerializer):
    """The scope, permissions and lifetime of a new portal link."""

    required_fields: ClassVar = ()
    tenant_id = Text(
        max_length=MAX_ID_LENGTH,
        trim_whitespace=False,
        help_text="The tenant whose webhooks the portal shows. Default: the API key's tenant.",
    )
    partner_id = Text(
        max_length=MAX_ID_LENGTH,
        trim_whitespace=False,
        help_text="The partner whose webhooks the portal shows. Cannot be combined with `tenant_id`.",
    )
    permissions = Array(
        child=Text(max_length=MAX_ID_LENGTH),
        max_length=50,
        example=f'["{WEBHOOKS_MANAGE}"]',
        help_text=f"A subset of your API key's permissions. `{WEBHOOKS_READ}` allows viewing, and "
        f"`{WEBHOOKS_MANAGE}` also allows changes. Default: `{WEBHOOKS_READ}`.",
    )
    expires_in = Integer(
        min_value=60,
        max_value=MAX_LIFETIME_SECONDS,
        default=MAX_LIFETIME_SECONDS,
        help_text="The link's lifetime in seconds.",
    )
    page = Text(
        max_length=MAX_PAGE_LENGTH,
        help_text="The path of the portal page to open, such as `deliveries/`. Default: the endpoint list.",
    )
    account_name = Text(
        max_length=1_000,
        allow_blank=True,
        help_text="The name that the portal shows for the tenant or partner. A long name is shortened.",
    )


class PortalLink(serializers.Serializer):
    """A single-use link to the portal."""

    id = serializers.CharField(source="public_id")
    link = serializers.CharField(required=False, help_text="The link. It is returned only once.")
    secret_replayed = serializers.BooleanField(
        required=False,
        help_text="Present, and always `false`, when you repeat a request with the same `Idempotency-Key`. "
        "The link is not returned again.",
    )
    expires_at = Timestamp(help_text="When the link and its session expire.")

    def to_representation(self, row: ApiKey) -> dict[str, Any]:
        """Return the stored fields, and the `link` from the context. The link itself is never stored."""
        return {
            "id": row.public_id,
            **{name: value for name, value in self.context.items() if name in self.fields},
            "expires_at": self.fields["expires_at"].to_representation(row.expires_at),
        }
