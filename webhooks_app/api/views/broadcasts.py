"""The view for /v1/broadcasts."""

from django.db import transaction
from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import EVENTS_WRITE
from ...broadcasts import record_broadcast
from ...core.events.envelope import max_input_bytes
from ..ingest import rename_error_paths, resolve_environment
from ..schema import Operation
from ..serializers import broadcasts as serializers
from .base import ApiViewSet


@extend_schema(tags=["Events"])
class BroadcastViewSet(ApiViewSet):
    """Create broadcasts."""

    def get_body_limit(self) -> int:
        """Return the limit for a single event."""
        return max_input_bytes(conf.current().MAX_BODY_BYTES)

    @Operation(
        "createBroadcast",
        permission=EVENTS_WRITE,
        request=serializers.BroadcastCreate,
        response=serializers.BroadcastAccepted,
        status=202,
    )
    def create(self, request: Request) -> Response:
        """Send an event to every tenant.

        Starts a job that gives each tenant with a matching webhook its own event. Partner and platform
        webhooks that subscribe to the type receive each of these events. Requires an API key with platform
        scope.
        """
        values = self.validated_data()
        values["environment"] = resolve_environment(self.actor, values.get("environment"))
        alias = conf.current().DATABASE
        with transaction.atomic(using=alias), rename_error_paths(str):
            ref = record_broadcast(self.actor, values, alias)
        return self.respond(ref)
