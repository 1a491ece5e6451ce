"""Keep the headers and URLs of a request that has to be parsed again. They can contain secrets."""

import json

from ..conf import current
from ..destinations import encryption
from ..models import InboundEvent
from .providers import InboundRequest


def compute_request_id(request: InboundRequest) -> str:
    """Return an ID for an unparsed request. Its headers count, because they can identify its events."""
    description = json.dumps([sorted(request.headers.items()), request.url]).encode()
    return f"request:{encryption.get_fingerprints('inbound request').compute(description + request.body)}"


def encrypt_request(event_id: str, request: InboundRequest) -> str:
    """Return the value for `InboundEvent.unparsed_request`, which is empty if there is no master key."""
    if not current().encryption_keys:
        return ""
    value = json.dumps({"headers": dict(request.headers), "urls": request.urls})
    return encryption.encrypt_inbound_request(event_id, value)


def restore_request(event: InboundEvent) -> InboundRequest:
    """Return the request that a row stands for. Raises EncryptionError."""
    stored = {"headers": event.headers, "urls": [""]}
    if event.unparsed_request:
        stored = json.loads(encryption.decrypt_inbound_request(event.event_id, event.unparsed_request))
    url, *other_urls = stored["urls"]
    return InboundRequest(
        bytes(event.body or b""),
        stored["headers"],
        url=url,
        other_urls=other_urls,
        now=event.received_at.timestamp(),
        tenant=event.tenant_id or None,
    )
