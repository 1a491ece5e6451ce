"""The view for /v1/erasures."""

from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.access.actor import DELETE_EVENT, EVENTS_ERASE
from ...actions.retention.erase import check_request, check_tenant, start_erasure
from ...actions.retention.erase_count import describe_count, try_to_count
from ..schema import Operation
from ..serializers import erasures as serializers
from .base import ApiViewSet


@extend_schema(tags=["Events"])
class ErasureViewSet(ApiViewSet):
    """Erase payloads."""

    @Operation(
        "createErasure",
        permission=EVENTS_ERASE,
        staff_permissions=(DELETE_EVENT,),
        request=serializers.ErasureCreate,
        response=serializers.Erasure,
        is_expensive=True,
    )
    def create(self, request: Request) -> Response:
        """Count or erase payloads.

        Counts the payloads of the matching events in your scope and environment. With `confirm`, it also
        starts a job that permanently removes them and the responses to them, and stops sending those events
        to any webhook.
        """
        values = dict(self.validated_data())
        is_confirmed = values.pop("confirm", False)
        all_tenants = values.pop("all_tenants", False)
        if "owners" in values:
            values["owners"] = [[owner["kind"], owner["id"]] for owner in values["owners"]]
        criteria = check_request(self.actor, values)
        if is_confirmed:
            check_tenant(criteria, all_tenants=all_tenants)
        count = try_to_count(criteria)
        return self.respond(
            {
                "payloads": count.payloads if count else None,
                "selection": describe_count(criteria, count),
                "unmatched": count.unmatched if count else None,
                "job": start_erasure(self.actor, criteria, count) if is_confirmed else None,
            }
        )
