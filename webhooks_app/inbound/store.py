"""Store the events of a verified request before the response is sent."""

import json
import logging
from contextlib import nullcontext
from typing import Final
from urllib.parse import urlsplit

from django.db import transaction

from ..conf import current
from ..core.untrusted import printable
from ..db.dialect import types_of
from ..db.transactions import reading
from ..models import InboundEvent
from ..pipeline import publisher
from .deduplication import assign_ids, count_retry_of_whole_request, has_collision
from .handlers import QUERY_KEY
from .providers import Incoming, Provider, ProviderEvent

logger = logging.getLogger("webhooks_app.inbound")

MAX_TYPE: Final = 128
MAX_HEADER: Final = 4_096
_TYPES: Final = types_of(
    InboundEvent,
    "provider, tenant_id, event_id, type, body, headers, state, attempts, repeats, error, fingerprint",
)
_AGAIN: Final = """ON CONFLICT (event_id, provider, tenant_id)
DO UPDATE SET repeats = webhooks_app_inboundevent.repeats + 1"""


def events_of(provider: Provider, request: Incoming) -> list[ProviderEvent]:
    """Return the events of a verified request, or one untyped event if the body cannot be interpreted."""
    try:
        return provider.events(request)
    except Exception as error:  # The request is authentic, and the provider may never send it again.
        problem = f"The body has an unexpected format ({type(error).__name__})."
        logger.warning("An inbound webhook is stored without a type. %s", problem)
        event_id = next(
            (request.headers[name] for name in provider.id_headers if name in request.headers), ""
        )
        return [ProviderEvent(event_id, "", request.body, problem=problem)]


def answer_of(provider: Provider, request: Incoming) -> str:
    """Return what the provider wants to read; most want nothing."""
    try:
        return provider.answer(request)
    except Exception:  # a genuine request of another shape asks for no answer of its own
        return ""


def store(name: str, tenant: str | None, provider: Provider, request: Incoming) -> None:
    """Store the new events of a request, count the duplicates and wake the workers."""
    events = events_of(provider, request)
    if not events:
        return
    alias, account = current().DATABASE, (name, tenant or "")
    rows = InboundEvent.objects.using(alias).filter(provider=name, tenant_id=tenant or "")
    if any(event.problem for event in events) and count_retry_of_whole_request(rows, provider, request):
        return
    headers = json.dumps(kept_headers(provider, request))
    needs_transaction = len(events) > 1 or events[0].fingerprint
    while True:
        assigned = assign_ids(rows, provider, request, events)
        # A fixed order prevents a deadlock between two requests that contain the same events.
        values = [(*account, key, *_columns(assigned[key], headers)) for key in sorted(assigned)]
        with transaction.atomic(using=alias) if needs_transaction else nullcontext():
            with reading(alias) as tx:
                tx.insert("webhooks_app_inboundevent", _TYPES, values, tail=_AGAIN)
            if not has_collision(rows, assigned):
                break
            # The other request has committed, so the next iteration sees its row.
            transaction.set_rollback(True, using=alias)
    publisher.wake_on_commit(alias, publisher.RUN_JOBS)


def kept_headers(provider: Provider, request: Incoming) -> dict[str, str]:
    """Return the headers, and the signed query string, that are stored with an event."""
    names = ("content-type", *provider.headers)
    kept = {name: printable(request.headers[name][:MAX_HEADER]) for name in names if name in request.headers}
    if provider.signs_query and (query := urlsplit(request.url).query):
        kept[QUERY_KEY] = query
    return kept


def _columns(event: ProviderEvent, headers: str) -> tuple[object, ...]:
    kind, state = printable(str(event.type))[:MAX_TYPE], InboundEvent.State.PENDING
    return kind, event.body, headers, state, 0, 0, event.problem, event.fingerprint or None
