"""Show which recent events an endpoint would receive with settings that have not been saved."""

from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from typing import Any, Final, NamedTuple

from ...core.matching.channels import split_channels
from ...core.text.texts import translatable
from ...db import transactions
from ...models import Endpoint, Event
from ...pipeline.events.filters import FilterInput
from ..access.actor import WEBHOOKS_MANAGE, Actor, require
from ..access.quotas import limit_query_time
from ..access.visible import get_endpoint, get_forbidden_types, require_event_access, select_forbidden_types
from ..deliveries.eligible import EligibleEvents, get_partner_id, has_payload
from ..deliveries.filtering import explain_rejection, load_filter_inputs
from .declarations import FIELDS
from .fields import ErrorCollector
from .filter_advice import get_filter_warnings
from .formats import apply_format_history
from .owner import resolve_owner

MAX_EVENTS: Final = 20
MAX_SCANNED_EVENTS: Final = 5_000
_FIELDS: Final = (
    "events",
    "identity_ids",
    "channels",
    "filter",
    "payload_mode",
    "fields",
    "acknowledged_fields",
    "api_version",
)


class PreviewRow(NamedTuple):
    """An event and whether the endpoint would receive it. `reasons` explains why it would not."""

    event: Event
    matches: bool
    reasons: Sequence[str]


class Preview(NamedTuple):
    """The newest events, and the warnings about the payload filter."""

    rows: Sequence[PreviewRow]
    warnings: Sequence[str]


def preview_filter(actor: Actor, endpoint: Endpoint | None, values: Mapping[str, Any]) -> Preview:
    """Return the newest events of the selected types, and whether the endpoint would receive each event.

    If no event type is selected, all types are included. `values` contains the changes to `endpoint`. If
    `endpoint` is None, `values` contains the arguments for a new endpoint.
    """
    require(actor, WEBHOOKS_MANAGE)
    require_event_access(actor, ())
    draft = _build_draft(actor, endpoint, values)
    # Select the candidates without the channel filter, so that the result shows the events that it rejects.
    without_channels, now = copy(draft), transactions.db_now()
    without_channels.channels = None
    eligible, candidates = (
        EligibleEvents(each, now, partner_id=get_partner_id(actor)) for each in (draft, without_channels)
    )
    order = ("-pk",) if draft.scope == "platform" else ("-occurred_at", "-pk")
    recent = candidates.select_in_scope().filter(environment=draft.environment).order_by(*order)
    rows = candidates.select_matching().filter(
        has_payload(), pk__in=recent.values("pk")[:MAX_SCANNED_EVENTS], replay_of__isnull=True
    )
    rows = rows.exclude(type__in=get_forbidden_types(actor)).defer("body").order_by(*order)
    with limit_query_time(actor, "filter"):
        events = [event for event in rows[:MAX_EVENTS] if eligible.is_retained(event)]
        misspelled_types = select_forbidden_types(actor, (event.type for event in events))
        events = [event for event in events if event.type not in misspelled_types]
        eligible.prefetch(event.pk for event in events)
        inputs = dict(
            load_filter_inputs([event.pk for event in events if eligible.is_filtered_out(event.pk)])
        )
    preview_rows = [
        PreviewRow(event, eligible.matches(event), list(_explain(draft, event, inputs.get(event.pk))))
        for event in events
    ]
    return Preview(preview_rows, get_filter_warnings(draft))


def _explain(draft: Endpoint, event: Event, rejected: FilterInput | None) -> Iterator[str]:
    """Yield the reasons why an event does not match. `rejected` is set if the payload filter rejects it."""
    if draft.channels is not None and set(draft.channels).isdisjoint(split_channels(event.channels)):
        yield translatable("The event has none of the selected channels.")
    if rejected is not None:
        yield from explain_rejection(draft, rejected)


def _build_draft(actor: Actor, endpoint: Endpoint | None, values: Mapping[str, Any]) -> Endpoint:
    """Return an endpoint instance that has `values` applied. The instance is never saved."""
    errors = ErrorCollector()
    if endpoint is None:
        owner = errors.check(resolve_owner, actor, values.get("tenant_id"), values.get("partner_id"))
        draft = Endpoint(
            environment=actor.environment or values.get("environment") or "live", **(owner or {})
        )
    else:
        draft = get_endpoint(actor, endpoint.public_id)
    columns = {
        name: errors.check(clean, values[name])
        for name in _FIELDS
        if name in values and (clean := FIELDS[name].clean)
    }
    errors.raise_if_any()
    for name, value in apply_format_history(columns, draft, since=0).items():
        setattr(draft, name, value)
    draft.events = draft.events or ["*"]
    return draft
