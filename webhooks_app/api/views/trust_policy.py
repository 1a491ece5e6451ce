"""The view for /v1/aws-trust-policy."""

from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.access.actor import WEBHOOKS_READ
from ...actions.endpoints.trust_policy import get_trust_policy
from ..account_prefix import check_owner
from ..schema import Operation
from ..serializers.authentication import TrustPolicy, TrustPolicyRequest
from .base import ApiViewSet


@extend_schema(tags=["Webhooks"])
class TrustPolicyView(ApiViewSet):
    """The trust policy for IAM roles."""

    @Operation(
        "getAwsTrustPolicy",
        permission=WEBHOOKS_READ,
        request=TrustPolicyRequest,
        response=TrustPolicy,
        errors=("tenant_not_found", "partner_not_found"),
    )
    def create(self, request: Request) -> Response:
        """Get the AWS trust policy.

        Create an IAM role with this trust policy, and set its ARN as a webhook's `authentication.role_arn`.
        The first request generates the policy's `external_id`, and later requests return the same ID.
        """
        values = self.validated_data()
        check_owner(request, values)
        return self.respond(get_trust_policy(self.actor, **values))
