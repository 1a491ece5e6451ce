"""Shopify: HMAC-SHA256 of the body with the app's client secret. The type is the topic: `orders/create`."""

from .base import Incoming, Provider, ProviderEvent, fingerprint_of, hmac_base64, is_same, make_event


def _header(request: Incoming, name: str) -> str:
    """Return a header, which newer subscriptions send without the `X-`."""
    found = request.headers.get(f"x-shopify-{name}")
    return request.headers.get(f"shopify-{name}", "") if found is None else found


def _is_genuine(secret: str, request: Incoming) -> bool:
    # The same secret signs query strings and tokens that merchants see; none of them begins like an object.
    is_object = request.body.startswith(b"{")
    return is_object and is_same(hmac_base64(secret.encode(), request.body), _header(request, "hmac-sha256"))


def _events(request: Incoming) -> list[ProviderEvent]:
    event_id, topic = _header(request, "webhook-id"), _header(request, "topic")
    # Several topics have identical bodies, for example `orders/create` and `orders/updated`.
    fingerprint = "" if event_id else fingerprint_of([topic, _header(request, "shop-domain")])
    return [make_event(event_id, topic, request.body, fingerprint)]


SHOPIFY = Provider(
    is_genuine=_is_genuine,
    events=_events,
    id_headers=("x-shopify-webhook-id", "shopify-webhook-id"),
    headers=tuple(
        f"{prefix}shopify-{name}"
        for prefix in ("x-", "")
        for name in ("hmac-sha256", "webhook-id", "event-id", "topic", "shop-domain", "api-version")
    ),
)
