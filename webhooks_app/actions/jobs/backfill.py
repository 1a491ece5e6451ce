"""Count and start a backfill, which sends the existing rows of connected models to one endpoint.

`backfill_steps` runs the job.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from ... import conf
from ...core.counts import LowerBound
from ...core.matching.subscriptions import check_patterns, find_uncovered_patterns, matches
from ...core.text.texts import translatable
from ...db.transactions import Tx, run_transaction
from ...event_types.connections import connections
from ...exceptions import Conflict, InvalidRequest
from ...models import Endpoint, Job
from ..access.actor import WEBHOOKS_REPLAY, Actor, require
from .job import ACTIVE_STATES, MAX_TOTAL, UNCOUNTED, create_job
lazy from ...pipeline.emitting.backfills import Audience, Source
lazy from ...pipeline.scheduling.states import lock_states
lazy from ..access.quotas import SEARCH_TIMEOUT_SECONDS, limit_query_time
lazy from ..access.visible import get_endpoint, require_event_type_permissions, select_forbidden_types
lazy from ..endpoints.change import check_enabled
lazy from ..endpoints.fields import ErrorCollector

_FIELD: Final = "events"


def get_audience(endpoint: Endpoint) -> Audience:
    """Return the description of the rows that the endpoint can receive."""
    return Audience(endpoint.tenant_id, endpoint.environment)


def list_sources(endpoint: Endpoint) -> list[Source]:
    """Return the models that can be sent to an endpoint with this owner and environment."""
    if endpoint.scope == "partner":  # A project need not be able to list a partner's tenants.
        return []
    sources = [connection.backfill for connection in connections.values() if connection.backfill]
    return [source for source in sources if source.serves(get_audience(endpoint))]


def find_running_backfill(endpoint: Endpoint) -> Job | None:
    """Return the endpoint's unfinished backfill, unless it is being canceled."""
    jobs = Job.objects.filter(kind=Job.Kind.BACKFILL, state__in=ACTIVE_STATES, cancel_requested_at=None)
    return jobs.filter(endpoint=endpoint).defer("payload").first()


def count_backfill(actor: Actor, endpoint: Endpoint, events: Sequence[str] | None = None) -> dict[str, int]:
    """Count the rows of each event type that a backfill would read. A count can be a `LowerBound`.

    Conditions and the endpoint's filters can exclude some of them. Without `events`, the types that the
    actor may not read are left out. The exceptions are those of `start_backfill()`, apart from `Conflict`.
    """
    require(actor, WEBHOOKS_REPLAY)
    current = get_endpoint(actor, endpoint.public_id)
    sources = _select_sources(actor, current, events)
    forbidden = select_forbidden_types(actor, (source.event_type for source in sources))
    readable = [source for source in sources if events or source.event_type not in forbidden]
    return _count(actor, current, readable or sources)


def start_backfill(actor: Actor, endpoint: Endpoint, events: Sequence[str] | None = None) -> Job:
    """Start a job that sends each existing row to the endpoint.

    Args:
        events: The event types or patterns to send. The default is all that the endpoint subscribes to.

    Raises:
        Conflict: The endpoint is disabled (`webhook_disabled`), or has a backfill (`backfill_running`).
        InvalidRequest: `events` is invalid, or no row is selected. The message says why.
        NotFound: The endpoint is deleted or outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:replay` or a sensitive event type's permission.
        QuotaExceeded: The deliveries would exceed the actor's storage quota.
    """
    require(actor, WEBHOOKS_REPLAY)
    current = get_endpoint(actor, endpoint.public_id)
    check_enabled(current.state)
    sources = _select_sources(actor, current, events)
    counts = _count(actor, current, sources)
    total = add_counts(counts)
    if not total:
        raise InvalidRequest([(_FIELD, translatable("there is no existing data of the selected types"))])
    scope = [actor.scope, actor.scope_id]
    params = {"models": [source.label for source in sources], "scope": scope}

    def create(tx: Tx) -> Job:
        lock_states(tx, [current.pk])
        if running := find_running_backfill(current):
            raise Conflict(
                f"the endpoint has an unfinished backfill, {running.public_id}",
                code="backfill_running",
                fix="Wait until that job has finished, or cancel it.",
            )
        return create_job(
            actor,
            Job.Kind.BACKFILL,
            endpoint=current,
            total=int(total),
            params={**params, UNCOUNTED: scope} if isinstance(total, LowerBound) else params,
            action="webhook.backfill_begun",
            details={"events": list(counts)},
        )

    return run_transaction(conf.current().DATABASE, create)


def add_counts(counts: Mapping[str, int]) -> int:
    """Return the total of a result of `count_backfill()`, which can be a `LowerBound`."""
    total = sum(counts.values())
    return LowerBound(total) if any(isinstance(count, LowerBound) for count in counts.values()) else total


def _select_sources(actor: Actor, endpoint: Endpoint, events: Sequence[str] | None) -> list[Source]:
    if events is not None:
        errors = ErrorCollector()
        errors.check(check_patterns, events)
        errors.raise_if_any()
    offered = list_sources(endpoint)
    unsubscribed = find_uncovered_patterns(endpoint.events, [source.event_type for source in offered])
    sources = [source for source in offered if source.event_type not in unsubscribed]
    if not sources:
        forbidden = select_forbidden_types(actor, unsubscribed)
        message = translatable("no existing data can be sent to this endpoint")
        if types := ", ".join(sorted(set(unsubscribed) - forbidden)):
            message = translatable(
                "the endpoint must first subscribe to one of these types: {types}", types=types
            )
        raise InvalidRequest([(_FIELD, message)])
    if events is None:
        return sources
    for pattern in events:
        if not any(matches(pattern, source.event_type) for source in sources):
            message = translatable("{type} cannot be backfilled to this endpoint", type=pattern)
            raise InvalidRequest([(_FIELD, message)])
    if not events:
        raise InvalidRequest([(_FIELD, translatable("select at least one event type"))])
    return [source for source in sources if any(matches(pattern, source.event_type) for pattern in events)]


def _count(actor: Actor, endpoint: Endpoint, sources: Sequence[Source]) -> dict[str, int]:
    require_event_type_permissions(actor, [source.event_type for source in sources])
    by_type: dict[str, dict[str, int]] = {}
    with limit_query_time(actor, _FIELD):
        for source in sources:
            count = source.count(get_audience(endpoint), MAX_TOTAL, SEARCH_TIMEOUT_SECONDS)
            by_type.setdefault(source.event_type, {})[source.label] = count
    return {event_type: add_counts(counts) for event_type, counts in by_type.items()}
