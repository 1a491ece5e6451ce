"""Views for the consumers of pull endpoints. No other view accepts an endpoint's token."""

from typing import Any

from django.contrib.auth.models import AnonymousUser
from django.http import HttpRequest, JsonResponse
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request

from ...actions.access.visible import get_endpoint
from ...actions.deliveries.pull import acknowledge, extend_deadlines, pull_messages, report_failures
from ...actions.endpoints.pull import TOKEN_PREFIX, build_consumer, find_token_endpoint
from ...models import Endpoint
from ..authentication import INVALID_TOKEN_CHALLENGE, KeyAuthentication, UserAndActor, get_bearer_token
from ..exceptions import ApiError
from ..schema import Operation
from ..serializers.pull import (
    Acknowledged,
    AckRequest,
    Extended,
    ExtendRequest,
    NackRequest,
    PulledMessages,
    PullRequest,
    Released,
    serialize_message,
)
from .base import ApiViewSet


class PullTokenAuthentication(KeyAuthentication):
    """Authenticate the token of the endpoint in the URL, which becomes `endpoint`."""

    endpoint_id: str
    endpoint: Endpoint

    def authenticate(self, request: Request) -> UserAndActor | None:
        """Take the endpoint's ID from the view, because the project's prefix can also have an `id`."""
        self.endpoint_id = request.parser_context["kwargs"]["id"]
        return super().authenticate(request)

    def identify(self, request: HttpRequest) -> UserAndActor | None:
        """Look the token up by its hash."""
        token = get_bearer_token(request) or ""
        if not token.startswith(TOKEN_PREFIX):
            return None
        endpoint = find_token_endpoint(self.endpoint_id, token)
        if endpoint is None:
            raise ApiError(
                "unauthenticated",
                "The token is not the current token of this endpoint.",
                fix="Check the endpoint's ID in the URL, and send its current pull token.",
                headers={"WWW-Authenticate": INVALID_TOKEN_CHALLENGE},
            )
        self.endpoint = endpoint
        return AnonymousUser(), build_consumer(endpoint)


def _respond(data: dict[str, Any]) -> JsonResponse:
    """Return a successful response. Serializers and `ApiRenderer` would add 4% to the cost of an event."""
    return JsonResponse(data, json_dumps_params={"ensure_ascii": False, "separators": (",", ":")})


@extend_schema(tags=["Webhooks"])
class PullViewSet(ApiViewSet):
    """The operations that accept an endpoint's token as well as the usual credentials."""

    authentication_classes = (PullTokenAuthentication, *ApiViewSet.authentication_classes)  # type: ignore[assignment]

    def check_permissions(self, request: Request) -> None:
        """Require no permission of a token."""
        if not isinstance(request.successful_authenticator, PullTokenAuthentication):
            super().check_permissions(request)

    def _get_endpoint(self, public_id: str) -> Endpoint:
        authenticator = self.request.successful_authenticator
        if isinstance(authenticator, PullTokenAuthentication):
            return authenticator.endpoint
        return get_endpoint(self.actor, public_id)

    @Operation(
        "pullEvents",
        staff_permissions=("change_endpoint", "view_event"),
        request=PullRequest,
        response=PulledMessages,
        errors=("webhook_not_found", "not_pull_endpoint", "webhook_disabled", "tenant_suspended"),
        stores_response=False,
    )
    @action(detail=True, methods=["post"])
    def pull(self, request: Request, id: str) -> JsonResponse:
        """Pull events.

        Returns the oldest waiting events of a pull endpoint without waiting for new ones. Events that you do
        not acknowledge in time, by default within a minute, are offered again. The endpoint's `pull_token`
        can be the bearer token, and needs no permission. `Idempotency-Key` is ignored.
        """
        messages = pull_messages(self.actor, self._get_endpoint(id), **self.validated_data())
        return _respond({"data": [serialize_message(message) for message in messages]})

    @Operation(
        "acknowledgeEvents",
        staff_permissions=("change_endpoint", "view_event"),
        request=AckRequest,
        response=Acknowledged,
        errors=("webhook_not_found", "not_pull_endpoint"),
        stores_response=False,
    )
    @action(detail=True, methods=["post"])
    def ack(self, request: Request, id: str) -> JsonResponse:
        """Acknowledge pulled events.

        Marks the deliveries as delivered, even after their timeout. An ID is ignored if its delivery has
        finished, has not been pulled or belongs to another endpoint, so the request is safe to repeat. The
        endpoint's `pull_token` can be the bearer token, and needs no permission.
        """
        endpoint = self._get_endpoint(id)
        return _respond({"acknowledged": acknowledge(self.actor, endpoint, self.validated_data()["ids"])})

    @Operation(
        "reportFailedEvents",
        staff_permissions=("change_endpoint", "view_event"),
        request=NackRequest,
        response=Released,
        errors=("webhook_not_found", "not_pull_endpoint"),
        stores_response=False,
    )
    @action(detail=True, methods=["post"])
    def nack(self, request: Request, id: str) -> JsonResponse:
        """Report that pulled events have failed.

        Records a failed attempt, after which each event follows the retry schedule. The later messages of
        its ordering group are released and wait for it. A lease that has ended is ignored, so the request is
        safe to repeat. The endpoint's `pull_token` can be the bearer token, and needs no permission.
        """
        endpoint = self._get_endpoint(id)
        return _respond({"released": report_failures(self.actor, endpoint, **self.validated_data())})

    @Operation(
        "extendEventDeadlines",
        staff_permissions=("change_endpoint", "view_event"),
        request=ExtendRequest,
        response=Extended,
        errors=("webhook_not_found", "not_pull_endpoint"),
        stores_response=False,
    )
    @action(detail=True, methods=["post"])
    def extend(self, request: Request, id: str) -> JsonResponse:
        """Extend the deadline of pulled events.

        Keeps the messages, and the rest of their ordering groups, for at most an hour after their pull. A
        lease that has ended is ignored and no deadline is shortened, so the request is safe to repeat. The
        endpoint's `pull_token` can be the bearer token, and needs no permission.
        """
        endpoint = self._get_endpoint(id)
        return _respond({"extended": extend_deadlines(self.actor, endpoint, **self.validated_data())})
