"""Store the events of a verified request before the response is sent."""

import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from datetime import datetime
from typing import Any, Final
from urllib.parse import urlsplit

from django.db import transaction
from django.utils.functional import SimpleLazyObject

from ..conf import current, load
from ..core.providers import PROVIDER_CLASS_ERROR, TEST_PREFIX
from ..core.text.untrusted import escape_unprintable
from ..db.dialect import get_column_types
from ..db.transactions import open_cursor
from ..models import InboundEvent
from ..models.inbound import QUERY_KEY
from ..pipeline import publisher
from ..pipeline.reporting.spans import TENANT, SafeSpan
from .deduplication import assign_ids, has_collision
from .handlers import match_handlers
from .providers import InboundRequest, Provider, ProviderEvent
from .reused_ids import count_different_duplicates
from .stored_requests import compute_request_id, encrypt_request

logger = logging.getLogger("webhooks_app.inbound")

MAX_TYPE_LENGTH: Final = 128
MAX_HEADER_LENGTH: Final = 4_096
_COLUMN_TYPES: Final = get_column_types(
    InboundEvent,
    "provider, tenant_id, event_id, type, body, headers, state, attempts, repeats, error, fingerprint, "
    "handlers",
)
# `repeats` is the number of duplicates that were received for an event. See also `reused_ids`.
_COUNT_DUPLICATE_SQL: Final = """
    ON CONFLICT (event_id, provider, tenant_id) DO UPDATE
    SET repeats = webhooks_app_inboundevent.repeats + 1
    WHERE webhooks_app_inboundevent.type = excluded.type
        AND COALESCE(webhooks_app_inboundevent.body = excluded.body, TRUE)
"""


def parse_events(provider: Provider, request: InboundRequest) -> list[ProviderEvent]:
    """Return the events of a verified request, or one untyped event if the body cannot be interpreted."""
    try:
        events = provider.events(request)
        is_test = provider.is_test is not None and provider.is_test(request)
        return [_mark_as_test(provider, event) for event in events] if is_test else events
    except Exception as error:  # Keep the request, because it is authentic and may never be sent again.
        problem = f"The body has an unexpected format ({type(error).__name__})."
        logger.warning("An inbound webhook is stored without a type. %s", problem)
        event_id = next(
            (request.headers[name] for name in provider.id_headers if name in request.headers), ""
        )
        return [ProviderEvent(event_id, "", request.body, problem=problem)]


def _mark_as_test(provider: Provider, event: ProviderEvent) -> ProviderEvent:
    """Change the ID too, so that the event is no duplicate if it is resent to an account that handles it."""
    event_id = TEST_PREFIX + event.id if event.id and not provider.id_is_nonce else event.id
    return replace(event, id=event_id, type=TEST_PREFIX + event.type)


def build_response_body(provider: Provider, request: InboundRequest) -> str:
    """Return the response body that the provider expects, which is usually empty."""
    try:
        return provider.respond(request)
    except Exception:  # A verified request with an unexpected format gets an empty response.
        return ""


def store_request(
    provider_name: str, tenant: str | None, provider: Provider, request: InboundRequest
) -> list[str]:
    """Store the new events of a request, count the duplicates and wake the workers. Return all their IDs."""
    events = parse_events(provider, request)
    headers = select_headers(provider, request)
    with _trace_request(provider_name, tenant, len(events)) as columns:
        if is_unparsed(events):
            events = [replace(events[0], id=compute_request_id(request))]
            columns["unparsed_request"] = encrypt_request(events[0].id, request)
        return store_events(provider_name, tenant, events, headers, **columns)


@contextmanager
def _trace_request(provider_name: str, tenant: str | None, count: int) -> Iterator[dict[str, str | None]]:
    """Open a span if TRACING is on, and yield the columns by which the handlers join its trace."""
    if not load()[0].TRACING:  # A mistake in this setting must not reject the request.
        yield {}
        return
    attributes = {"webhook.provider": provider_name, **({TENANT: tenant} if tenant else {})}
    with SafeSpan("webhook.receive", "PRODUCER", {**attributes, "webhook.events": count}) as span:
        yield {"traceparent": span.traceparent, "tracestate": span.tracestate}


def is_unparsed(events: Sequence[ProviderEvent]) -> bool:
    """Return whether the result of `parse_events()` is a request that a project's class cannot read."""
    return any(event.problem == PROVIDER_CLASS_ERROR for event in events)


def store_events(
    provider_name: str,
    tenant: str | None,
    events: Sequence[ProviderEvent],
    headers: Mapping[str, str],
    **columns: str | datetime | None,
) -> list[str]:
    """Store the events that are new, with the values of any further columns, and count the duplicates.

    Return the IDs under which the events are stored.
    """
    if not events:
        return []
    column_types = _COLUMN_TYPES | get_column_types(InboundEvent, ", ".join(columns))
    alias, account = current().DATABASE, (provider_name, tenant or "")
    # Most requests never use this queryset, and building it would take a fifth of their time.
    rows: Any = SimpleLazyObject(
        lambda: InboundEvent.objects.filter(provider=provider_name, tenant_id=tenant or "")
    )
    needs_transaction = len(events) > 1 or events[0].fingerprint
    while True:
        assigned = assign_ids(rows, events)
        # Insert the rows in ID order, so that two requests that contain the same events cannot deadlock.
        values = [
            (
                *account,
                storage_id,
                *_build_columns(provider_name, assigned[storage_id], headers),
                *columns.values(),
            )
            for storage_id in sorted(assigned)
        ]
        with transaction.atomic(using=alias) if needs_transaction else nullcontext():
            with open_cursor() as tx:
                tx.insert("webhooks_app_inboundevent", column_types, values, suffix=_COUNT_DUPLICATE_SQL)
                has_different_duplicates = tx.rowcount < len(values)
            if not has_collision(rows, assigned):
                break
            # A concurrent request with this event ID has committed, so the next iteration sees its row.
            transaction.set_rollback(True, using=alias)
    if has_different_duplicates:
        count_different_duplicates(
            rows, {str(event_id): (name, body) for _, _, event_id, name, body, *_ in values}
        )
    publisher.wake_on_commit(alias, publisher.RUN_JOBS)
    return list(assigned)


def select_headers(provider: Provider, request: InboundRequest) -> dict[str, str]:
    """Return the headers, and the signed query string, that are stored with an event."""
    names = ("content-type", *provider.headers)
    headers = {
        name: escape_unprintable(request.headers[name][:MAX_HEADER_LENGTH])
        for name in names
        if name in request.headers
    }
    if provider.signs_query and (query := urlsplit(request.url).query):
        headers[QUERY_KEY] = query
    return headers


def _build_columns(
    provider_name: str, event: ProviderEvent, headers: Mapping[str, str]
) -> tuple[object, ...]:
    """Return the values that follow `event_id` in _COLUMN_TYPES."""
    event_type = escape_unprintable(str(event.type))[:MAX_TYPE_LENGTH]
    handler_names = list(match_handlers(provider_name, event_type, headers))
    return (
        event_type,
        event.body,
        json.dumps(headers),
        InboundEvent.State.PENDING,
        0,  # attempts
        0,  # repeats
        event.problem,
        event.fingerprint or None,
        json.dumps(handler_names) if handler_names else None,
    )
