"""Replace a request that a project's provider class could not read with its events."""

import logging

from django.db import transaction
from django.db.models import QuerySet

from ..models import InboundEvent
from .accounts import UnusableScheme, find_account, get_provider
from .store import is_unparsed, parse_events, select_headers, store_events
from .stored_requests import restore_request

logger = logging.getLogger("webhooks_app.inbound")


def parse_again(row: QuerySet[InboundEvent], event: InboundEvent) -> bool:
    """Return whether the request could be parsed. `row` is empty if the caller has lost its claim."""
    tenant = event.tenant_id or None
    try:
        account = find_account(event.provider, tenant)
        if account is None:
            raise UnusableScheme("INBOUND_SECRETS has no such account")
        provider = get_provider(account)
        request = restore_request(event)
    except Exception:  # The project's function can raise anything.
        logger.exception("Could not parse the request of inbound event %s again.", event.pk)
        return False
    events = parse_events(provider, request)
    if is_unparsed(events):
        return False
    headers = select_headers(provider, request)
    with transaction.atomic(using=row.db):
        # The update locks the row, so that the events of an erased request cannot be stored.
        if row.update(unparsed_request=None):
            row.delete()
            kept = {name: getattr(event, name) for name in ("received_at", "traceparent", "tracestate")}
            store_events(event.provider, tenant, events, headers, **kept)
            logger.info("Inbound event %s was parsed, and replaced with %s events.", event.pk, len(events))
    return True
