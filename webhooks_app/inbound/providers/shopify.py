"""Shopify signs the body with HMAC-SHA256 and the app's client secret. The event type is the topic."""

from ...core.providers import RequestRejected
from .base import (
    InboundRequest,
    MissingHeader,
    Provider,
    ProviderEvent,
    compute_fingerprint,
    constant_time_equal,
    hmac_base64,
    make_event,
)


def _get_header(request: InboundRequest, name: str) -> str:
    """Return a header, which newer subscriptions send without the `X-`."""
    value = request.headers.get(f"x-shopify-{name}")
    return request.headers.get(f"shopify-{name}", "") if value is None else value


def _verify_request(secret: str, request: InboundRequest) -> bool:
    signature = _get_header(request, "hmac-sha256")
    if not signature:
        raise MissingHeader("x-shopify-hmac-sha256")
    # Shopify also uses this secret to sign query strings and tokens that merchants can see. Those never start
    # with `{`, so requiring a JSON object stops a merchant from submitting one as a webhook.
    if not request.body.startswith(b"{"):
        raise RequestRejected("the body is not a JSON object")
    return constant_time_equal(hmac_base64(secret.encode(), request.body), signature)


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    event_id, topic = _get_header(request, "webhook-id"), _get_header(request, "topic")
    # Without an ID, the body identifies the event. The topic and shop are added because several topics have
    # identical bodies, for example `orders/create` and `orders/updated`.
    fingerprint = "" if event_id else compute_fingerprint([topic, _get_header(request, "shop-domain")])
    return [make_event(event_id, topic, request.body, fingerprint)]


SHOPIFY = Provider(
    verify=_verify_request,
    events=_parse_events,
    is_test=lambda request: _get_header(request, "test") == "true",
    id_headers=("x-shopify-webhook-id", "shopify-webhook-id"),
    headers=tuple(
        f"{prefix}shopify-{name}"
        for prefix in ("x-", "")
        for name in (
            "hmac-sha256",
            "webhook-id",
            "event-id",
            "topic",
            "shop-domain",
            "api-version",
            "triggered-at",
            "name",
            "test",
            "action",
            "handle",
        )
    ),
)
