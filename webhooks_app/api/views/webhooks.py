"""Views for /v1/webhooks, which manage endpoints and report their health."""

from typing import Any

from django.db.models import Prefetch
from django.http import HttpRequest
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.access.actor import WEBHOOKS_READ, WEBHOOKS_REPLAY, WEBHOOKS_SECRETS, Actor
from ...actions.access.audit import Check
from ...actions.access.visible import find_unreadable_responses, get_endpoint, visible_endpoints
from ...actions.deliveries.attempt import send_test
from ...actions.deliveries.eligible import get_partner_id, match_event
from ...actions.deliveries.replay import replay
from ...actions.endpoints.keys import NewKeys, load_active_keys
from ...actions.endpoints.lifecycle import delete_endpoint, dismiss_missed, pause, resume
from ...actions.endpoints.preview import preview_filter
from ...actions.endpoints.pull import rotate_token
from ...actions.endpoints.register import RegistrationResult, register_endpoint
from ...actions.endpoints.secrets import expire_old_secrets, rotate_secret
from ...actions.endpoints.update import update_endpoint
from ...actions.endpoints.update_or_create import STAFF_PERMISSIONS, update_or_create_endpoint
from ...conf.routing import reverse_url
from ...core.matching.subscriptions import EventAttributes
from ...db import transactions
from ...db.tenancy import load_partner_id
from ...models import Endpoint, EndpointSecret, EndpointState
from ...ops.health import Health
from ..account_prefix import check_owner
from ..exceptions import ApiError
from ..ingest import resolve_environment, resolve_tenant
from ..renderers import ApiRenderer, digest, is_unchanged, parse_etag_header
from ..schema import Operation
from ..serializers import webhook_responses as responses
from ..serializers import webhooks as serializers
from ..serializers.deliveries import Attempt, Queued, Replay
from ..serializers.filter_preview import FilterPreview, FilterPreviewRequest
from ..serializers.health import HealthFacts, WebhookHealth, WebhookStatus
from ..serializers.matching import Matches, MatchRequest
from .base import ApiViewSet


@extend_schema(tags=["Webhooks"])
class WebhookViewSet(ApiViewSet):
    """Webhooks, which the code calls endpoints."""

    @Operation("listWebhooks", query=serializers.WebhookQuery, response=responses.Webhook)
    def list(self, request: Request) -> Response:
        """List webhooks."""
        rows = visible_endpoints(self.actor).filter(**self.filters).select_related("state")
        # `sealed` is the encrypted secret, which the response does not need.
        rows = rows.prefetch_related(Prefetch("secrets", EndpointSecret.objects.defer("sealed")))
        self.paginator.estimate_row_bytes = _estimate_response_bytes
        return self.respond_with_page(self.paginate_queryset(rows))

    @Operation(
        "createWebhook",
        staff_permissions=("add_endpoint", "view_event"),
        request=serializers.WebhookCreate,
        response=responses.WebhookCreated,
        status=201,
        errors=("tenant_not_found", "partner_not_found", "webhook_limit_reached"),
        has_etag=True,
        is_expensive=True,
        shown_once=frozenset({"secret", "pull_token"}),
    )
    def create(self, request: Request) -> Response:
        """Create a webhook.

        The secret is returned only in this response. The webhook receives events that are created from now
        on. With `from: earliest`, it also receives the past events that are still stored.
        """
        return self._respond_with_new_webhook(register_endpoint(self.actor, self._read_new_webhook()))

    @Operation(
        "updateOrCreateWebhook",
        staff_permissions=STAFF_PERMISSIONS,
        request=serializers.WebhookUpdateOrCreate,
        response=responses.WebhookCreated,
        may_create=True,
        errors=(
            "tenant_not_found",
            "partner_not_found",
            "webhook_not_found",
            "webhook_limit_reached",
            "deliveries_pending",
            "conflict",
        ),
        has_etag=True,
        is_expensive=True,
        shown_once=frozenset({"secret", "pull_token"}),
    )
    @action(detail=False, methods=["post"])
    def update_or_create(self, request: Request) -> Response:
        """Update or create a webhook.

        If the owner has no webhook with this `external_id` in the environment, creates one and returns 201
        with its secret. Otherwise, changes the fields that you send and returns 200 without a secret.
        Repeating the request changes nothing.
        """
        result = update_or_create_endpoint(self.actor, self._read_new_webhook())
        if isinstance(result, RegistrationResult):
            return self._respond_with_new_webhook(result)
        endpoint = get_endpoint(self.actor, result.endpoint.public_id)
        self.headers["ETag"] = compute_etag(endpoint)
        return self.respond(endpoint, warnings=result.warnings, **result.cancellation._asdict())

    def _read_new_webhook(self) -> dict[str, Any]:
        values = self.validated_data()
        # Under any URL, the action rejects a platform caller that neither names an owner nor sets `platform`.
        if self.actor.scope != "platform" or values.get("tenant_id") or values.get("partner_id"):
            check_owner(self.request, values)
        values["earliest"] = values.pop("from", None) == serializers.EARLIEST
        return values

    def _respond_with_new_webhook(self, result: RegistrationResult) -> Response:
        self.headers["ETag"] = compute_etag(result.endpoint)
        self.headers["Location"] = reverse_url(
            "webhooks_app:webhook-detail", [result.endpoint.public_id], request=self.request
        )
        response = self.respond(
            result.endpoint,
            same_url=result.same_url,
            warnings=result.warnings,
            **({"pull_token": result.pull_token} if result.pull_token else {}),
            **_serialize_new_keys(result.keys),
        )
        response.status_code = 201
        return response

    @Operation("getWebhook", response=responses.Webhook, errors=("webhook_not_found",), has_etag=True)
    def retrieve(self, request: Request, id: str) -> Response:
        """Get a webhook."""
        endpoint = get_endpoint(self.actor, id)
        self.headers["ETag"] = compute_etag(endpoint)
        if is_unchanged(request._request, self.headers["ETag"]):
            return Response(status=304)
        return self.respond(endpoint)

    @Operation(
        "updateWebhook",
        request=serializers.WebhookUpdate,
        response=responses.WebhookUpdated,
        errors=("webhook_not_found", "deliveries_pending", "precondition_failed", "webhook_limit_reached"),
        has_etag=True,
    )
    def partial_update(self, request: Request, id: str) -> Response:
        """Update a webhook.

        Set `enabled` to enable or disable the webhook.

        Narrowing `events`, `identity_ids`, `channels` or `filter` cancels the pending deliveries that no
        longer match.

        If the new `url` is on another host, you must send the secret values of `headers` and `authentication`
        again.

        Some changes can expose events to a new reader, such as changing the URL, headers or payload filter,
        or adding event types, identities or channels. If such a change affects an event type that requires a
        `permission`, your API key must have that permission. A staff session needs Django's `view_event`
        permission.
        """
        endpoint = get_endpoint(self.actor, id)
        changes = self.validated_data()
        result = update_endpoint(self.actor, endpoint, changes, check=build_if_match_check(request._request))
        endpoint = get_endpoint(self.actor, id)
        self.headers["ETag"] = compute_etag(endpoint)
        return self.respond(endpoint, warnings=result.warnings, **result.cancellation._asdict())

    @Operation(
        "deleteWebhook",
        staff_permissions=("delete_endpoint",),
        status=204,
        errors=("webhook_not_found", "precondition_failed"),
        has_etag=True,
    )
    def destroy(self, request: Request, id: str) -> Response:
        """Delete a webhook.

        Stops its pending deliveries and destroys its secrets. Its deliveries are no longer listed.
        """
        delete_endpoint(
            self.actor, get_endpoint(self.actor, id), check=build_if_match_check(request._request)
        )
        return self.respond()

    @Operation(
        "rotateWebhookSecret",
        permission=WEBHOOKS_SECRETS,
        staff_permissions=("change_endpoint", "view_event"),
        request=serializers.RotateSecret,
        response=responses.WebhookRotated,
        errors=("webhook_not_found", "deliveries_pending", "too_many_secrets"),
        is_expensive=True,
        shown_once=frozenset({"secret"}),
    )
    @action(detail=True, methods=["post"])
    def rotate_secret(self, request: Request, id: str) -> Response:
        """Rotate a webhook's secret.

        The new secret is returned only in this response. For `overlap_hours`, requests are signed with both
        the old and the new secret. Set `signing` to change the signature schemes at the same time.
        """
        result = rotate_secret(self.actor, get_endpoint(self.actor, id), **self.validated_data())
        endpoint = get_endpoint(self.actor, id)
        return self.respond(
            endpoint,
            previous_expires_at=result.previous_expires_at,
            warnings=result.warnings,
            **_serialize_new_keys(result.keys),
        )

    @Operation(
        "expireOldWebhookSecrets",
        permission=WEBHOOKS_SECRETS,
        staff_permissions=("change_endpoint",),
        response=responses.Webhook,
        errors=("webhook_not_found",),
    )
    @action(detail=True, methods=["post"])
    def expire_old_secrets(self, request: Request, id: str) -> Response:
        """Expire a webhook's old secrets.

        Ends the overlap of earlier rotations now, so that requests are signed only with the current secret.
        """
        endpoint = get_endpoint(self.actor, id)
        self.validate_empty_body()
        expire_old_secrets(self.actor, endpoint)
        return self.respond(get_endpoint(self.actor, id))

    @Operation(
        "rotatePullToken",
        staff_permissions=("change_endpoint", "view_event"),
        response=responses.WebhookWithToken,
        errors=("webhook_not_found", "not_pull_endpoint", "deliveries_pending"),
        is_expensive=True,
        shown_once=frozenset({"pull_token"}),
    )
    @action(detail=True, methods=["post"])
    def rotate_token(self, request: Request, id: str) -> Response:
        """Rotate a pull endpoint's token.

        The new token is returned only in this response. The old token stops working immediately.
        """
        endpoint = get_endpoint(self.actor, id)
        self.validate_empty_body()
        token = rotate_token(self.actor, endpoint)
        return self.respond(get_endpoint(self.actor, id), pull_token=token)

    @Operation(
        "previewWebhookFilter",
        staff_permissions=("change_endpoint", "view_event"),
        request=FilterPreviewRequest,
        response=FilterPreview,
        errors=("webhook_not_found",),
        is_expensive=True,
        stores_response=False,  # The response quotes payloads.
    )
    @action(detail=True, methods=["post"], url_path="preview-filter")
    def preview_filter(self, request: Request, id: str) -> Response:
        """Preview a webhook's filters.

        Shows which of the 20 newest events the webhook would receive, and why it would not receive the
        others. Nothing is stored or sent.
        """
        preview = preview_filter(self.actor, get_endpoint(self.actor, id), self.validated_data())
        return self.respond({"data": preview.rows, "warnings": preview.warnings})

    @Operation("listWebhookSecrets", response=responses.Secrets, errors=("webhook_not_found",))
    @action(detail=True)
    def secrets(self, request: Request, id: str) -> Response:
        """List a webhook's secrets.

        Returns each secret's creation, expiry and last-use times. Secret values are never included.
        """
        return self.respond({"data": load_active_keys(get_endpoint(self.actor, id))})

    @Operation("pauseWebhook", response=responses.Webhook, errors=("webhook_not_found",))
    @action(detail=True, methods=["post"])
    def pause(self, request: Request, id: str) -> Response:
        """Pause a webhook.

        No deliveries are sent until you resume the webhook. They stay pending in the meantime.
        """
        endpoint = get_endpoint(self.actor, id)
        self.validate_empty_body()
        pause(self.actor, endpoint)
        return self.respond(get_endpoint(self.actor, id))

    @Operation("resumeWebhook", response=responses.Webhook, errors=("webhook_not_found",))
    @action(detail=True, methods=["post"])
    def resume(self, request: Request, id: str) -> Response:
        """Resume a webhook.

        Ends the pause and sends the deliveries that are due. Also closes the circuit breaker, and ends a hold
        that the receiver caused with a `Retry-After` header or a 429 response.
        """
        endpoint = get_endpoint(self.actor, id)
        self.validate_empty_body()
        resume(self.actor, endpoint)
        return self.respond(get_endpoint(self.actor, id))

    @Operation("dismissMissedEvents", response=responses.Webhook, errors=("webhook_not_found",))
    @action(detail=True, methods=["post"])
    def dismiss(self, request: Request, id: str) -> Response:
        """Dismiss a webhook's missed events.

        The events that the webhook has missed so far are no longer counted in `undelivered.missed`. You can
        still list and recover them.
        """
        endpoint = get_endpoint(self.actor, id)
        self.validate_empty_body()
        dismiss_missed(self.actor, endpoint)
        return self.respond(get_endpoint(self.actor, id))

    @Operation(
        "testWebhook",
        permission=WEBHOOKS_REPLAY,
        request=serializers.TestWebhook,
        response=Attempt,
        errors=(
            "webhook_not_found",
            "tenant_suspended",
            "webhook_disabled",
            "sending_paused",
            "unsupported_server",
        ),
        is_expensive=True,
    )
    @action(detail=True, methods=["post"])
    def test(self, request: Request, id: str) -> Response:
        """Test a webhook.

        Sends a test event immediately and returns the attempt, whether it succeeded or not. Tests are never
        retried and do not affect the webhook's health.
        """
        endpoint = get_endpoint(self.actor, id)
        attempt = send_test(self.actor, endpoint, **self.validated_data())
        return self.respond(attempt, hide_responses_of=find_unreadable_responses(self.actor, [attempt]))

    @Operation(
        "replayWebhook",
        permission=WEBHOOKS_REPLAY,
        request=Replay,
        response=Queued,
        status=202,
        errors=("webhook_not_found", "webhook_disabled", "breaker_open", "delivery_in_flight"),
        is_expensive=True,
    )
    @action(detail=True, methods=["post"])
    def replay(self, request: Request, id: str) -> Response:
        """Replay events to a webhook.

        Queues past events again, including events that the webhook never received. Select the events by their
        IDs or by a time range.
        """
        endpoint = get_endpoint(self.actor, id)
        values = self.validated_data()
        target = get_endpoint(self.actor, values.pop("to")) if "to" in values else None
        return self.respond(replay(self.actor, endpoint, to=target, **values))

    @Operation("getWebhookStatus", response=WebhookStatus, errors=("webhook_not_found",))
    @action(detail=True)
    def status(self, request: Request, id: str) -> Response:
        """Get a webhook's status.

        Returns the webhook's delivery counters, its last error and its pending deliveries. For the circuit
        breaker, response times and the cause of failures, get the webhook's health instead.
        """
        return self.respond(_load_health(self.actor, id))

    @Operation("getWebhookHealth", response=WebhookHealth, errors=("webhook_not_found",))
    @action(detail=True)
    def health(self, request: Request, id: str) -> Response:
        """Get a webhook's health.

        Returns the state of the circuit breaker, the cause of current failures and statistics of the latest
        attempts.
        """
        return self.respond(_load_health(self.actor, id))

    @Operation("listWebhookHealth", query=serializers.WebhookQuery, response=HealthFacts)
    @action(detail=False)
    def list_health(self, request: Request) -> Response:
        """List the health of all webhooks.

        Statistics are omitted. To see them, get the health of a single webhook.
        """
        now = transactions.db_now()
        rows = visible_endpoints(self.actor).filter(**self.filters).select_related("state")
        # These columns can be large and are not part of the response.
        rows = rows.defer("identity_ids", "events", "headers")
        return self.respond_with_page([Health(row, now) for row in self.paginate_queryset(rows)])

    @Operation(
        "matchWebhooks",
        permission=WEBHOOKS_READ,
        request=MatchRequest,
        response=Matches,
        errors=("tenant_not_found",),
        is_expensive=True,
    )
    @action(detail=False, methods=["post"])
    def match(self, request: Request) -> Response:
        """Find the webhooks that match an event.

        Shows which webhooks would receive an event, and why others would not. Nothing is stored or sent.
        Returns at most 1,000 webhooks. A webhook's `filter` on the event's data is not applied.
        """
        values = self.validated_data()
        tenant_id = resolve_tenant(self.actor, values.get("tenant_id"))
        event = EventAttributes(
            type=values["type"],
            tenant_id=tenant_id,
            partner_id=None if tenant_id is None else load_partner_id(tenant_id),
            identity_id=values.get("identity_id"),
            channels=tuple(values.get("channels") or ()),
            environment=resolve_environment(self.actor, values.get("environment")),
        )
        return self.respond({"data": match_event(self.actor, event)})


def _load_health(actor: Actor, public_id: str) -> Health:
    return Health(get_endpoint(actor, public_id), transactions.db_now(), partner_id=get_partner_id(actor))


def _serialize_new_keys(keys: NewKeys) -> dict[str, Any]:
    """Return the response fields for a new secret and new public keys."""
    secret = {"secret": keys.secret} if keys.secret else {}
    return {**secret, **({"public_keys": keys.public_keys} if keys.public_keys else {})}


def _estimate_response_bytes(endpoint: Endpoint) -> int:
    """Estimate the endpoint's size in a response from the fields that can be large."""
    return len(
        str((endpoint.identity_ids, endpoint.events, endpoint.headers, endpoint.metadata, endpoint.filter))
    )


def compute_etag(endpoint: Endpoint) -> str:
    """Return a strong ETag that changes whenever the endpoint's representation does."""
    content: bytes = ApiRenderer().render(responses.Webhook(endpoint).data)
    return f'"{endpoint.revision}-{digest(content)}"'


def build_if_match_check(request: HttpRequest) -> Check | None:
    """Return a check for `If-Match` to run while the endpoint is locked, or None if none is needed.

    `*` matches any existing endpoint, and a malformed header matches nothing. Unlike in RFC 9110, section
    13.1.1, a weak tag can match. Compression makes a tag weak, but it identifies the same state.
    """
    header = request.META.get("HTTP_IF_MATCH")
    tags = [] if header is None else parse_etag_header(header)
    if header is None or tags == ["*"]:
        return None

    def check(endpoint: Endpoint, state: EndpointState) -> None:
        endpoint.state = state
        if compute_etag(endpoint) not in (tag.removeprefix("W/") for tag in tags):
            raise ApiError("precondition_failed")

    return check
