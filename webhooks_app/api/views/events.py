"""Views for /v1/events and /v1/event-types."""

from typing import Any, Final

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import EVENTS_WRITE, Actor
from ...actions.access.visible import get_event, require_event_type_permissions, visible_events
from ...actions.deliveries.evidence import export_evidence
from ...actions.deliveries.search import find_exact_matches
from ...core.envelope import max_input_bytes
from ...core.ids import EVENT_ID
from ...core.json_numbers import loads_exact
from ...db.keyset import limit_scan
from ...event_types import event_types
from ...exceptions import NotFound
from ...models import Event, OutboxEntry
from ...pipeline.payloads import read_payloads
from ...tenancy import load_partner_id
from .. import cloudevents
from ..ingest import IngestResult, ingest, ingest_many
from ..parsers import get_media_type
from ..schema import Operation
from ..serializers import events as serializers
from ..throttling import BYTES_PER_REQUEST, EVENTS_PER_REQUEST, CallerThrottle
from .base import ApiViewSet

MAX_BATCH_BYTES: Final = 5 * 1024 * 1024
# The columns that OutboxEntry and Event have in common.
_SHARED_COLUMNS: Final = (
    *("type", "tenant_id", "identity_id", "owner_kind", "owner_id", "sequence", "subject"),
    *("environment", "occurred_at", "recorded_at", "expires_at", "body", "channels"),
)


@extend_schema(tags=["Events"])
class EventViewSet(ApiViewSet):
    """Create, list and retrieve events."""

    def body_limit(self) -> int:
        """Return the largest accepted body, allowing for the escapes that JSON libraries write."""
        single = max_input_bytes(conf.current().MAX_BODY_BYTES)
        is_batch = self.action == "batch" or cloudevents.is_batch(self.request.META)
        return max(MAX_BATCH_BYTES, single) if is_batch else single

    @Operation("listEvents", staff=("view_event",), query=serializers.EventQuery, response=serializers.Event)
    def list(self, request: Request) -> Response:
        """List events.

        Returns the newest events first. A tenant's or partner's events are sorted by `occurred_at`, and the
        platform-wide list by creation order. New events appear after a short delay.
        """
        scan, keys = plan_event_scan(self.actor, self.filters)
        self.paginator.scan_limiter = limit_scan(scan, *keys)
        # Exclude the copies that replays create.
        rows = visible_events(self.actor).filter(replay_of__isnull=True, **self.filters).defer("body")
        if indexed := {name: self.filters[name] for name in ("subject", "owner_id") if name in self.filters}:
            matches = find_exact_matches(visible_events(self.actor), **indexed)
            if matches.ids is not None:
                rows, self.paginator.scan_limiter = rows.filter(pk__in=matches.ids), None
        return self.respond_with_page(self.paginate_queryset(rows.order_by(*(f"-{key}" for key in keys))))

    @Operation(
        "createEvent",
        permission=EVENTS_WRITE,
        request=serializers.EventCreate,
        media_types={
            cloudevents.STRUCTURED: cloudevents.CloudEvent,
            cloudevents.BATCH: cloudevents.CloudEventList,
        },
        response=serializers.EventAccepted,
        alternate_response=serializers.EventsAccepted,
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
            self._throttle_batch(self.payload())
            events = cloudevents.CloudEventList().run_validation(self.payload())
            recorded = ingest_many(self.actor, events, names=cloudevents.FIELD_NAMES)
            self._set_quota_headers(recorded)
            data = serializers.EventsAccepted({"data": recorded.refs}).data
            return Response(data, status=self.operation.status)
        if self._is_binary() or get_media_type(request.META) == cloudevents.STRUCTURED:
            event = cloudevents.CloudEvent().run_validation(self.payload())
            recorded = ingest(self.actor, event, cloudevents.FIELD_NAMES)
        else:
            recorded = ingest(self.actor, self.validated_data())
        self._set_quota_headers(recorded)
        return self.respond(recorded.refs[0])

    def media_types(self) -> frozenset[str]:
        """Return the accepted media types. A binary CloudEvent without a Content-Type is read as JSON."""
        return super().media_types() | ({""} if self._is_binary() else set())

    def payload(self) -> Any:
        """Return the parsed body, converting a binary CloudEvent to structured mode."""
        data = self.request.data
        return cloudevents.from_headers(self.request.META, data) if self._is_binary() else data

    def _is_binary(self) -> bool:
        return self.action == "create" and cloudevents.is_binary(self.request.META)

    def _throttle_batch(self, events: Any) -> None:
        """Count a batch as several requests toward the rate limit, before validating its events."""
        extra_requests = (
            min(len(events), serializers.MAX_BATCH_EVENTS) // EVENTS_PER_REQUEST
            if isinstance(events, list)
            else 0
        )
        if extra_requests:
            CallerThrottle().count(self.request, self, extra_requests)

    def _set_quota_headers(self, recorded: IngestResult) -> None:
        if recorded.quota is not None:
            self.headers["Storage-Limit"] = str(recorded.quota.limit)
            self.headers["Storage-Remaining"] = str(recorded.quota.remaining)

    @Operation(
        "createEvents",
        permission=EVENTS_WRITE,
        request=serializers.EventBatch,
        response=serializers.EventsAccepted,
        status=202,
        errors=("tenant_not_found",),
    )
    @action(detail=False, methods=["post"])
    def batch(self, request: Request) -> Response:
        """Create several events.

        Creates all events or none. At most 500 events and 5 MiB. An error names the position of its event.
        """
        body = self.payload()
        self._throttle_batch(body.get("events") if isinstance(body, dict) else None)
        recorded = ingest_many(self.actor, self.validated_data()["events"], path_prefix="events/")
        self._set_quota_headers(recorded)
        return self.respond({"data": recorded.refs})

    @Operation(
        "getEvent", staff=("view_event",), response=serializers.EventDetail, errors=("event_not_found",)
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get an event."""
        event, body = find_event(self.actor, id)
        if extra_requests := len(body or b"") // BYTES_PER_REQUEST:
            CallerThrottle().count(self.request, self, extra_requests)
        return self.respond(event, data=loads_exact(body)["data"] if body else None)

    @Operation(
        "getEventEvidence", staff=("view_event",), response=serializers.Evidence, errors=("event_not_found",)
    )
    @action(detail=True)
    def evidence(self, request: Request, id: str) -> Response:
        """Get the tamper-evident record of an event's delivery attempts.

        Returns a hash chain of all attempts to send the event to your webhooks. Verify it with
        `webhooks_verify`. The chain is empty if the operator has not enabled evidence.
        """
        event, _ = find_event(self.actor, id)
        return self.respond(export_evidence(self.actor, event))


@extend_schema(tags=["Events"])
class EventTypeViewSet(ApiViewSet):
    """List the registered event types."""

    @Operation("listEventTypes", response=serializers.EventTypes)
    def list(self, request: Request) -> Response:
        """List event types."""
        return self.respond({"data": event_types()})


def plan_event_scan(actor: Actor, filters: dict[str, Any]) -> tuple[QuerySet[Event], tuple[str, ...]]:
    """Return the queryset to scan and the ordering of the index that serves it.

    A tenant's or partner's events are indexed by `occurred_at`. The list of all events can be ordered only by
    primary key.
    """
    rows = Event.objects.using(conf.current().DATABASE)
    tenant_id = actor.scope_id if actor.scope == "tenant" else filters.get("tenant_id")
    # The cursor reveals the last row scanned, so scan only rows in the caller's scope.
    if actor.scope == "partner":
        scan = rows.filter(partner_id=actor.scope_id)
    elif tenant_id is not None:
        scan = rows.filter(tenant_id=tenant_id)
    else:
        # This cursor contains only a primary key, which reveals no timestamp.
        return rows.all(), ("pk",)
    if actor.environment is not None:
        # Test events have their own indexes. They are rare enough to skip when scanning live events.
        scan = scan.filter(environment=actor.environment)
    span = {name: value for name, value in filters.items() if name.startswith("occurred_at")}
    return scan.filter(**span), ("occurred_at", "pk")


def find_event(actor: Actor, public_id: str) -> tuple[Event, bytes | None]:
    """Return an event and its body, even if the event is still in the outbox.

    Raises:
        NotFound: The event does not exist or is outside the caller's scope (`event_not_found`).
        PermissionDenied: The caller lacks the permission that the event type requires.
    """
    try:
        event = get_event(actor, public_id)
    except NotFound:
        pending = _find_outbox_event(public_id)
        if pending is None or not _is_visible(actor, pending):
            raise
        if not Event.objects.using(conf.current().DATABASE).filter(public_id=public_id).exists():
            require_event_type_permissions(actor, [pending.type])
            return pending, bytes(pending.body or b"")
        # Either fan-out has just created the event, or it belongs to another scope because its tenant has
        # moved. Check visibility again.
        event = get_event(actor, public_id)
    require_event_type_permissions(actor, [event.type])
    content = read_payloads(conf.current().DATABASE, [event.pk]).get(event.pk)
    return event, content.body if content else None


def _find_outbox_event(public_id: str) -> Event | None:
    """Return an unsaved Event built from its outbox entry, or None if there is no entry."""
    if not EVENT_ID.fullmatch(public_id):
        return None
    for alias in conf.current().OUTBOX_DATABASES:
        entry = OutboxEntry.objects.using(alias).filter(event_id=public_id).first()
        if entry is not None:
            tenant_id, alias = entry.tenant_id, conf.current().DATABASE
            partner_id = None if tenant_id is None else load_partner_id(alias, tenant_id)
            values = {name: getattr(entry, name) for name in _SHARED_COLUMNS}
            return Event(public_id=entry.event_id, partner_id=partner_id, **values)
    return None


def _is_visible(actor: Actor, event: Event) -> bool:
    """Apply the rules of `visible_events()` to an unsaved event. Unknown scopes are denied."""
    if actor.environment not in (None, event.environment):
        return False
    if actor.scope == "platform":
        return True
    owner = {"tenant": event.tenant_id, "partner": event.partner_id}.get(actor.scope)
    return owner is not None and owner == actor.scope_id
