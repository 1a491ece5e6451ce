"""Pass a provider's webhook to the project's handlers, without a signature or a worker."""

import json
import time
from collections.abc import Mapping
from typing import Any
from unittest import mock

from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import Q

from ..core.secrets.inbound import ProviderAccount
from ..db.transactions import db_now
from ..exceptions import ConfigurationError, WebhooksError
from ..inbound import store
from ..inbound.accounts import UnusableScheme, find_account, get_provider
from ..inbound.processing import process_due
from ..inbound.providers import InboundRequest, compute_digest_id
from ..models import InboundEvent


def receive(
    provider: str,
    body: bytes | str | Mapping[str, Any] | list[Any],
    *,
    headers: Mapping[str, str] | None = None,
    tenant: object = None,
) -> None:
    """Store a request's events as the provider's URL does, and call their handlers as a worker does.

    A repeated call is a duplicate, unless a handler has failed. It is then the event's next attempt.

    Args:
        body: The request's body. A dictionary or a list is sent as JSON.
        headers: The provider's headers, apart from the signature. The content type defaults to JSON, and
            a header with the event's ID to a hash of the body.
        tenant: The tenant in the URL, if any.

    Raises:
        ConfigurationError: The provider is neither built in nor in INBOUND_SECRETS.
        WebhooksError: An event cannot be read, or has failed for another reason than a handler's exception.
    """
    tenant_id = None if tenant is None else str(tenant)
    try:
        backend = get_provider(find_account(provider, tenant_id) or ProviderAccount(provider, ()))
    except UnusableScheme as error:
        raise ConfigurationError(f"receive: {error}") from None
    if not isinstance(body, bytes | str):
        body = json.dumps(body, cls=DjangoJSONEncoder)
    content = body.encode() if isinstance(body, str) else body
    all_headers = {"content-type": "application/json"}
    all_headers |= {name.lower(): value for name, value in (headers or {}).items()}
    if backend.id_headers and all_headers.keys().isdisjoint(backend.id_headers):
        all_headers[backend.id_headers[0]] = compute_digest_id(content)
    request = InboundRequest(
        content, all_headers, url="https://testserver/", now=time.time(), tenant=tenant_id
    )
    with mock.patch.object(store, "publisher"):
        event_ids = store.store_request(provider, tenant_id, backend, request)
    events = InboundEvent.objects.filter(provider=provider, tenant_id=tenant_id or "", event_id__in=event_ids)
    events.filter(state=InboundEvent.State.PENDING, claim=None).update(next_at=db_now())
    for exception in process_due():
        raise exception
    for event in events.filter(~Q(state=InboundEvent.State.IGNORED) | Q(type="")).exclude(error=""):
        raise WebhooksError(f"The inbound event {event.event_id} has an error: {event.error}")
