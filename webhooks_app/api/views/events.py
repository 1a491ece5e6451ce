"""/v1/events and /v1/event-types: what happened."""

from typing import Any, Final

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import EVENTS_WRITE, Actor
from ...actions.access.visible import (
    get_event,
    require_for_events,
    visible_events,
)
from ...actions.deliveries.evidence import evidence_of
from ...core.envelope import max_input_bytes
from ...core.ids import EVENT_ID
from ...core.json_numbers import loads_exact
from ...db.keyset import look_at_most
from ...event_types import event_types
from ...exceptions import NotFound
from ...models import Event, OutboxEntry
from ...pipeline.send import read_payloads
from ...tenancy import partner_of
from .. import cloudevents
from ..ingest import Recorded, ingest, ingest_many
from ..parsers import media_type_of
from ..schema import Operation
from ..serializers import events as shapes
from ..throttling import BODY_BYTES, EVENTS, CallerThrottle
from .base import ApiViewSet

BATCH_LIMIT: Final = 5 * 1024 * 1024
# Columns that the outbox and the index of events have alike.
_SAME: Final = (
    *("type", "tenant_id", "identity_id", "owner_kind", "owner_id", "sequence", "subject"),
    *("environment", "occurred_at", "recorded_at", "expires_at", "body"),
)


@extend_schema(tags=["Events"])
class EventViewSet(ApiViewSet):
    """Events, and the way in for new ones."""

    def body_limit(self) -> int:
        """Return the largest accepted body, with room for the escapes that JSON libraries write."""
        single = max_input_bytes(conf.current().MAX_BODY_BYTES)
        is_batch = self.action == "batch" or cloudevents.is_batch(self.request.META)
        return max(BATCH_LIMIT, single) if is_batch else single

    @Operation("listEvents", staff=("view_event",), query=shapes.EventQuery, response=shapes.Event)
    def list(self, request: Request) -> Response:
        """List events.

        Returns the newest events first: those of a tenant or partner by the time they occurred, those of the
        platform in the order they were created. New events appear after a moment.
        """
        walk, keys = event_walk(self.actor, self.filters)
        self.paginator.part = look_at_most(walk, *keys)
        # Copies that replays made are no events of their own.
        rows = visible_events(self.actor).filter(replay_of__isnull=True, **self.filters).defer("body")
        return self.respond_with_page(self.paginate_queryset(rows.order_by(*(f"-{key}" for key in keys))))

    @Operation(
        "createEvent",
        permission=EVENTS_WRITE,
        request=shapes.EventCreate,
        media_types={
            cloudevents.STRUCTURED: cloudevents.CloudEvent,
            cloudevents.BATCH: cloudevents.CloudEventList,
        },
        response=shapes.EventAccepted,
        also=shapes.EventsAccepted,
        status=202,
        errors=("tenant_not_found",),
    )
    def create(self, request: Request) -> Response:
        """Create an event.

        Stores the event and sends it to all webhooks that subscribe to it. Also accepts CloudEvents 1.0:
        structured, as a batch of at most 500, or binary, with `ce-` headers and the data as the body. Their
        `source`, `dataschema` and extensions that are not in the schema are not stored; if receivers need
        them, include them in `data`.
        """
        if cloudevents.is_batch(request.META):
            self._count(self.payload())
            events = cloudevents.CloudEventList().run_validation(self.payload())
            recorded = ingest_many(self.actor, events, names=cloudevents.NAMES)
            self._tell_quota(recorded)
            data = shapes.EventsAccepted({"data": recorded.refs}).data
            return Response(data, status=self.operation.status)
        if self._is_binary() or media_type_of(request.META) == cloudevents.STRUCTURED:
            event = cloudevents.CloudEvent().run_validation(self.payload())
            recorded = ingest(self.actor, event, cloudevents.NAMES)
        else:
            recorded = ingest(self.actor, self.validated_data())
        self._tell_quota(recorded)
        return self.respond(recorded.refs[0])

    def media_types(self) -> frozenset[str]:
        """Return what the body may be; data of a binary CloudEvent is JSON unless it says else."""
        return super().media_types() | ({""} if self._is_binary() else set())

    def payload(self) -> Any:
        """Return the body; a binary CloudEvent with its headers, as the structured form has it."""
        data = self.request.data
        return cloudevents.from_headers(self.request.META, data) if self._is_binary() else data

    def _is_binary(self) -> bool:
        return self.action == "create" and cloudevents.is_binary(self.request.META)

    def _count(self, events: Any) -> None:
        """Let a batch count as several requests, before its events are checked."""
        more = min(len(events), shapes.MAX_BATCH) // EVENTS if isinstance(events, list) else 0
        if more:
            CallerThrottle().count(self.request, self, more)

    def _tell_quota(self, recorded: Recorded) -> None:
        if recorded.quota is not None:
            self.headers["Storage-Limit"] = str(recorded.quota.limit)
            self.headers["Storage-Remaining"] = str(recorded.quota.left)

    @Operation(
        "createEvents",
        permission=EVENTS_WRITE,
        request=shapes.EventBatch,
        response=shapes.EventsAccepted,
        status=202,
        errors=("tenant_not_found",),
    )
    @action(detail=False, methods=["post"])
    def batch(self, request: Request) -> Response:
        """Create several events.

        Creates all events or none. At most 500 events and 5 MiB. An error names the position of its event.
        """
        given = self.payload()
        self._count(given.get("events") if isinstance(given, dict) else None)
        recorded = ingest_many(self.actor, self.validated_data()["events"], at="events/")
        self._tell_quota(recorded)
        return self.respond({"data": recorded.refs})

    @Operation("getEvent", staff=("view_event",), response=shapes.EventDetail, errors=("event_not_found",))
    def retrieve(self, request: Request, id: str) -> Response:
        """Get an event."""
        event, body = find_event(self.actor, id)
        if more := len(body or b"") // BODY_BYTES:
            CallerThrottle().count(self.request, self, more)
        return self.respond(event, data=loads_exact(body)["data"] if body else None)

    @Operation(
        "getEventEvidence", staff=("view_event",), response=shapes.Evidence, errors=("event_not_found",)
    )
    @action(detail=True)
    def evidence(self, request: Request, id: str) -> Response:
        """Get the evidence of an event.

        Returns a chain of hashes over all attempts to send the event to your webhooks, which
        `webhooks_verify` checks. Empty if the operator keeps no evidence.
        """
        event, _ = find_event(self.actor, id)
        return self.respond(evidence_of(self.actor, event))


@extend_schema(tags=["Events"])
class EventTypeViewSet(ApiViewSet):
    """What there is to subscribe to."""

    @Operation("listEventTypes", response=shapes.EventTypes)
    def list(self, request: Request) -> Response:
        """List event types."""
        return self.respond({"data": event_types()})


def event_walk(actor: Actor, given: dict[str, Any]) -> tuple[QuerySet[Event], tuple[str, ...]]:
    """Return the rows that an index gives in an order, and that order, so that a page reads few of them.

    Indexes have the events of a tenant and those of a partner's tenants by the time they occurred; all events
    have an order by key only.
    """
    rows = Event.objects.using(conf.current().DATABASE)
    tenant_id = actor.scope_id if actor.scope == "tenant" else given.get("tenant_id")
    # Where a page stops is told in its cursor: nobody walks along rows that are not the caller's to see.
    if actor.scope == "partner":
        walk = rows.filter(partner_id=actor.scope_id)
    elif tenant_id is not None:
        walk = rows.filter(tenant_id=tenant_id)
    else:
        # A key, which is all that a cursor holds then, is a number and tells no time.
        return rows.all(), ("pk",)
    if actor.environment is not None:
        # Test events have indexes of their own; among the live ones they are few.
        walk = walk.filter(environment=actor.environment)
    span = {name: value for name, value in given.items() if name.startswith("occurred_at")}
    return walk.filter(**span), ("occurred_at", "pk")


def find_event(actor: Actor, public_id: str) -> tuple[Event, bytes | None]:
    """Return the event and its body, also in the moments between its commit and its fan-out.

    Raises:
        NotFound: `event_not_found`.
        PermissionDenied: without what a sensitive event type takes.
    """
    try:
        event = get_event(actor, public_id)
    except NotFound:
        waiting = _waiting(public_id)
        if waiting is None or not _is_visible(actor, waiting):
            raise
        if not Event.objects.using(conf.current().DATABASE).filter(public_id=public_id).exists():
            require_for_events(actor, [waiting.type])
            return waiting, bytes(waiting.body or b"")
        # The index has it by now, or has long had it for somebody else: its tenant may have moved.
        event = get_event(actor, public_id)
    require_for_events(actor, [event.type])
    content = read_payloads(conf.current().DATABASE, [event.pk]).get(event.pk)
    return event, content.body if content else None


def _waiting(public_id: str) -> Event | None:
    """Return what the index will say of an event that only the outbox has."""
    if not EVENT_ID.fullmatch(public_id):
        return None
    for alias in conf.current().OUTBOX_DATABASES:
        entry = OutboxEntry.objects.using(alias).filter(event_id=public_id).first()
        if entry is not None:
            tenant_id, alias = entry.tenant_id, conf.current().DATABASE
            partner_id = None if tenant_id is None else partner_of(alias, tenant_id)
            same = {name: getattr(entry, name) for name in _SAME}
            return Event(public_id=entry.event_id, partner_id=partner_id, **same)
    return None


def _is_visible(actor: Actor, event: Event) -> bool:
    """Apply the rule of `visible_events` to an event that no query can find yet; fails closed."""
    if actor.environment not in (None, event.environment):
        return False
    if actor.scope == "platform":
        return True
    owner = {"tenant": event.tenant_id, "partner": event.partner_id}.get(actor.scope)
    return owner is not None and owner == actor.scope_id
