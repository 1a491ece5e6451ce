"""Serve an endpoint's public keys to receivers. These views require no authentication."""

from json import dumps
from typing import Any

from django.http import HttpResponse
from rest_framework.request import Request

from ...actions.endpoints.keys import load_active_keys
from ...core.events.envelope import format_timestamp
from ...core.ids import parse_id
from ...core.signing.keys import jwk
from ...models import Endpoint
from ..exceptions import ApiError
from ..schema import Schema, receiver_operation
from ..serializers.keys import JsonWebKeySet, VerificationKeys
from .docs import PublicView


class KeysView(PublicView):
    """Base view that lists the active public keys, newest first."""

    media_type = "application/json"
    schema = Schema()

    def get(self, request: Request, id: str) -> HttpResponse:
        """Return the keys. The list is empty if the endpoint signs with a shared secret."""
        rows = Endpoint.objects.filter(deleted_at=None)
        endpoint = rows.filter(public_id=id).only("pk").first() if parse_id("whk", id) else None
        if endpoint is None:
            raise ApiError("webhook_not_found")
        keys = [
            self.serialize_key(row.public_key, f"{id}.{row.version}", row)
            for row in load_active_keys(endpoint)
            if row.public_key
        ]
        return self.respond(dumps({"keys": keys}).encode(), self.media_type)

    def serialize_key(self, public_key: str, key_id: str, row: Any) -> dict[str, Any]:
        """Serialize one key in this view's format."""
        raise NotImplementedError


class PublicKeys(KeysView):
    """Serve the public keys as strings."""

    @receiver_operation("getPublicKeys", response=VerificationKeys, errors=("webhook_not_found",))
    def get(self, request: Request, id: str) -> HttpResponse:
        """Get a webhook's public keys.

        The list is empty if the webhook signs with a shared secret.
        """
        return super().get(request, id)

    def serialize_key(self, public_key: str, key_id: str, row: Any) -> dict[str, Any]:
        """Return the key with its signature schemes."""
        expires_at = None if row.expires_at is None else format_timestamp(row.expires_at)
        return {
            "id": key_id,
            "signing": row.scheme.split(),
            "public_key": public_key,
            "expires_at": expires_at,
        }


class Jwks(KeysView):
    """Serve a JSON Web Key Set (RFC 7517), which many libraries can fetch automatically."""

    media_type = "application/jwk-set+json"

    @receiver_operation(
        "getJwks", response=JsonWebKeySet, errors=("webhook_not_found",), media_type=media_type
    )
    def get(self, request: Request, id: str) -> HttpResponse:
        """Get a webhook's JSON Web Key Set.

        The set is empty if the webhook signs with a shared secret.
        """
        return super().get(request, id)

    def serialize_key(self, public_key: str, key_id: str, row: Any) -> dict[str, Any]:
        """Return a key whose `kid` is the `keyid` of its signatures."""
        return {**jwk(public_key), "kid": key_id}
