"""The catalog of API error codes.

A test checks that `docs/reference/errors.md` matches this catalog.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class ErrorKind:
    """The HTTP status, title and suggested fix of an error code, and whether a retry can succeed."""

    status: int
    title: str
    fix: str
    retryable: bool = False


_CHECK_ID: Final = "Check the ID, and that the key's scope and environment cover it."
_RETRY_LATER: Final = "Retry the request after the number of seconds in Retry-After"
_CONTACT_OPERATOR: Final = "If the error persists, contact the operator with the request_id."

ERROR_CATALOG: Final[Mapping[str, ErrorKind]] = {
    "invalid_request": ErrorKind(
        400, "The request is invalid", "Correct the fields listed in `errors` and send the request again."
    ),
    "invalid_idempotency_key": ErrorKind(
        400,
        "The Idempotency-Key is invalid",
        "Send 1 to 255 printable ASCII characters, such as a UUID, or omit the header.",
    ),
    "unauthenticated": ErrorKind(
        401,
        "Authentication failed",
        "Send `Authorization: Bearer <API key>` with a key that is neither expired nor revoked.",
    ),
    "invalid_receipt": ErrorKind(
        401,
        "The receipt is not signed by the webhook's secret",
        "Sign with the secret that verifies the webhook's requests, using the header values as received.",
    ),
    "permission_denied": ErrorKind(
        403, "Permission denied", "Use a key that has every permission listed in `details.required`."
    ),
    "csrf_failed": ErrorKind(
        403,
        "The CSRF token is missing or wrong",
        "Send the session's CSRF token in the X-CSRFToken header, or use an API key.",
    ),
    "route_not_found": ErrorKind(
        404, "Path not found", "Compare the path with `/v1/openapi.json`. Paths do not end in a slash."
    ),
    "not_found": ErrorKind(404, "Object not found", "Check the ID and the key's scope."),
    "webhook_not_found": ErrorKind(404, "Webhook not found", _CHECK_ID),
    "event_not_found": ErrorKind(404, "Event not found", _CHECK_ID),
    "delivery_not_found": ErrorKind(404, "Delivery not found", _CHECK_ID),
    "attempt_not_found": ErrorKind(404, "Attempt not found", _CHECK_ID),
    "job_not_found": ErrorKind(404, "Job not found", _CHECK_ID),
    "portal_link_not_found": ErrorKind(404, "Portal link not found", _CHECK_ID),
    "subscription_not_found": ErrorKind(
        404, "Subscription not found", "Check the ID, and that the key has platform scope."
    ),
    "api_key_not_found": ErrorKind(404, "API key not found", "Check the ID."),
    "tenant_not_found": ErrorKind(404, "Tenant not found", "Use a tenant that the key's scope covers."),
    "partner_not_found": ErrorKind(404, "Partner not found", "Use the partner that the key belongs to."),
    "method_not_allowed": ErrorKind(
        405, "Method not allowed", "Use one of the methods listed in the Allow header."
    ),
    "conflict": ErrorKind(
        409,
        "The object's current state does not allow this",
        "Get the object, then decide whether to retry the request.",
    ),
    "deliveries_pending": ErrorKind(
        409,
        "The webhook has pending deliveries",
        "Wait until they finish, or send `retarget_pending: true` to move them to the new URL. If they "
        "predate your ownership of the tenant, ask the tenant or the operator to make the change.",
    ),
    "receipt_late": ErrorKind(
        409,
        "The receipt arrived too late",
        "Send the receipt as soon as the event is stored. The delivery is retried unless it has failed "
        "permanently.",
    ),
    "receipt_mismatch": ErrorKind(
        409,
        "The received body differs from the body that was sent",
        "Hash the raw body, and check whether a proxy or middleware modifies it.",
    ),
    "delivery_in_flight": ErrorKind(409, "The delivery is being sent", "Retry in a minute.", retryable=True),
    "delivery_ended": ErrorKind(
        409,
        "The delivery has already finished",
        "It can no longer be cancelled. To send it again, replay the event.",
    ),
    "event_delayed": ErrorKind(
        409, "The event is scheduled for a later time", "Wait until the event's `deliver_at`."
    ),
    "event_not_delayed": ErrorKind(
        409,
        "The event can no longer be canceled",
        "The event has no `deliver_at`, or that time has passed. Cancel its pending deliveries instead.",
    ),
    "event_unavailable": ErrorKind(
        409,
        "The event can no longer be sent",
        "The event has expired, is past its retention period or was erased. Create a new event if the "
        "receiver still needs it.",
    ),
    "not_subscribed": ErrorKind(
        409,
        "The webhook does not subscribe to the event",
        "Add the event's type to the webhook's `events`, and check its `channels` and `filter`.",
    ),
    "breaker_open": ErrorKind(
        409,
        "The webhook's circuit breaker is open",
        "Wait until the receiver recovers. The webhook's health shows the time of the next probe.",
        retryable=True,
    ),
    "backfill_running": ErrorKind(
        409, "The webhook has an unfinished backfill", "Wait until that job has finished, or cancel it."
    ),
    "job_ended": ErrorKind(409, "The job has already finished", "Get the job to see its result."),
    "not_pull_endpoint": ErrorKind(
        409, "The endpoint is not a pull endpoint", "Create an endpoint with `pull: true`."
    ),
    "pull_endpoint": ErrorKind(
        409, "A pull endpoint has no URL to send to", "Replay the event, so that the next pull returns it."
    ),
    "unsupported_server": ErrorKind(
        409,
        "A server that runs under gevent or eventlet cannot send requests",
        "Ask the operator to serve this request from a threaded process.",
    ),
    "webhook_disabled": ErrorKind(
        409, "The webhook is disabled", 'Enable it with `PATCH {"enabled": true}`.'
    ),
    "tenant_suspended": ErrorKind(
        409,
        "The webhook's tenant or partner is suspended",
        "Wait until the operator ends the suspension. Held deliveries are sent then.",
    ),
    "sending_paused": ErrorKind(
        409,
        "The operator has paused all sending",
        "Try again when it has resumed. Held deliveries are sent then.",
    ),
    "too_many_secrets": ErrorKind(
        409,
        "The webhook has the maximum number of active secrets",
        "Wait until an old secret expires, or rotate with `overlap_hours: 0` to expire the old ones now.",
    ),
    "idempotency_conflict": ErrorKind(
        409,
        "The Idempotency-Key was used for a different request",
        "Use a new key for every new request. Reuse a key only to repeat exactly the same request.",
    ),
    "request_in_progress": ErrorKind(
        409,
        "The same request is in progress",
        f"{_RETRY_LATER}, with the same Idempotency-Key.",
        retryable=True,
    ),
    "cursor_expired": ErrorKind(410, "The cursor has expired", "List again from the first page."),
    "length_required": ErrorKind(411, "Content-Length is missing", "Send the Content-Length header."),
    "precondition_failed": ErrorKind(412, "The object has changed", "Get it again and send its new ETag."),
    "payload_too_large": ErrorKind(413, "The body is too large", "Send less data, or a link to it."),
    "unsupported_media_type": ErrorKind(
        415, "Unsupported media type", "Send `Content-Type: application/json` without content encoding."
    ),
    "webhook_limit_reached": ErrorKind(
        422, "The maximum number of webhooks is reached", "Delete a webhook that is no longer used."
    ),
    "rate_limited": ErrorKind(
        429, "Too many requests", f"{_RETRY_LATER}. `details.bucket` identifies the limit.", retryable=True
    ),
    "storage_quota_exceeded": ErrorKind(
        429,
        "The storage quota is exceeded",
        f"{_RETRY_LATER}, or ask the operator to raise the quota.",
        retryable=True,
    ),
    "internal_error": ErrorKind(
        500, "Internal error", f"Retry the request later. {_CONTACT_OPERATOR}", retryable=True
    ),
    "misconfigured": ErrorKind(
        500,
        "The server is misconfigured",
        "Contact the operator with the request_id. The server's log has the details.",
    ),
    "unavailable": ErrorKind(
        503, "Temporarily unavailable", f"{_RETRY_LATER}. {_CONTACT_OPERATOR}", retryable=True
    ),
}
