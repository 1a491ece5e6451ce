"""Views for /v1/subscriptions, which read events from message broker topics."""

from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ...conf.routing import reverse_url
from ...topics import subscriptions
from ..account_prefix import check_owner
from ..schema import Operation
from ..serializers import subscriptions as serializers
from ..serializers.fields import PageQuery
from .base import ApiViewSet


@extend_schema(tags=["Subscriptions"])
class SubscriptionViewSet(ApiViewSet):
    """Manage topic subscriptions. This requires platform scope."""

    @Operation("listSubscriptions", query=PageQuery, response=serializers.Subscription)
    def list(self, request: Request) -> Response:
        """List subscriptions."""
        rows = subscriptions.visible_subscriptions(self.actor)
        return self.respond_with_page(self.paginate_queryset(rows))

    @Operation(
        "createSubscription",
        request=serializers.SubscriptionCreate,
        response=serializers.Subscription,
        status=201,
        is_expensive=True,
    )
    def create(self, request: Request) -> Response:
        """Create a subscription.

        Workers start reading the topic and convert its records to events, which are delivered like any other
        event. Requires an API key with platform scope.
        """
        values = self.validated_data()
        if self.actor.scope == "platform" and not values.get("tenant_attribute"):
            check_owner(request, values)
        subscription = subscriptions.create_subscription(self.actor, **values)
        self.headers["Location"] = reverse_url(
            "webhooks_app:subscription-detail", [subscription.public_id], request=request
        )
        return self.respond(subscription)

    @Operation(
        "getSubscription",
        response=serializers.Subscription,
        errors=("subscription_not_found",),
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get a subscription."""
        return self.respond(subscriptions.get_subscription(self.actor, id))

    @Operation(
        "updateSubscription",
        request=serializers.SubscriptionUpdate,
        response=serializers.Subscription,
        errors=("subscription_not_found",),
    )
    def partial_update(self, request: Request, id: str) -> Response:
        """Update a subscription.

        Set `enabled` to false to pause the subscription, or to true to resume it. Reading resumes from the
        last position.
        """
        subscription = subscriptions.get_subscription(self.actor, id)
        return self.respond(
            subscriptions.update_subscription(self.actor, subscription, self.validated_data())
        )

    @Operation("deleteSubscription", status=204, errors=("subscription_not_found",))
    def destroy(self, request: Request, id: str) -> Response:
        """Delete a subscription.

        The topic and the events already read from it are not deleted.
        """
        subscriptions.delete_subscription(self.actor, subscriptions.get_subscription(self.actor, id))
        return self.respond()
