"""Views for /v1/events and /v1/event-types."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import EVENTS_WRITE, Actor
from ...actions.access.visible import visible_endpoints, visible_events
from ...actions.deliveries.cancel_event import cancel_delayed_event
from ...actions.deliveries.event_body import load_body
from ...actions.deliveries.evidence import export_evidence
from ...actions.deliveries.outbox_events import find_event
from ...actions.deliveries.outcomes import STAFF_PERMISSIONS, list_outcomes
from ...actions.deliveries.period_keys import EventKeys
from ...actions.deliveries.periods import Period
from ...actions.deliveries.samples import load_samples
from ...actions.deliveries.search import find_exact_matches, match_owner_kind
from ...core.events.envelope import max_input_bytes
from ...core.events.type_names import from_url_name
from ...core.json.numbers import loads_exact
from ...core.matching.subscriptions import EVENT_TYPE, MAX_PATTERN_LENGTH
from ...db.keyset import Key, ScanLimiter, limit_scan, skip_other_periods
from ...destinations.published_types import publish_event_type, publish_event_types
from ...event_types import get_event_type, list_active_types
from ...models import Event
from ...pages.event_schemas import OPERATIONAL_TYPES, envelope_example
from .. import cloudevents
from ..account_prefix import check_tenants
from ..exceptions import ApiError
from ..ingest import IngestResult, ingest, ingest_many
from ..parsers import get_media_type
from ..schema import Operation
from ..serializers import events as serializers
from ..serializers.fields import PageQuery
from ..serializers.outcomes import Outcome
from ..throttling import BYTES_PER_REQUEST, EVENTS_PER_REQUEST, CallerThrottle
from .base import ApiViewSet

MAX_BATCH_BYTES: Final = 5 * 1024 * 1024


@extend_schema(tags=["Events"])
class EventViewSet(ApiViewSet):
    """Create, list and retrieve events."""

    def get_body_limit(self) -> int:
        """Return the maximum body size in bytes, with room for the escape sequences that clients write."""
        single_event_bytes = max_input_bytes(conf.current().MAX_BODY_BYTES)
        is_batch = self.action == "batch" or cloudevents.is_batch(self.request.META)
        return max(MAX_BATCH_BYTES, single_event_bytes) if is_batch else single_event_bytes

    @Operation(
        "listEvents",
        staff_permissions=("view_event",),
        query=serializers.EventQuery,
        response=serializers.Event,
    )
    def list(self, request: Request) -> Response:
        """List events.

        Returns the newest events first. The events of a tenant or partner are sorted by `occurred_at`. The
        list of all tenants' events is sorted in the order in which they were stored. New events appear after
        a short delay.

        Do not poll this list for new events, because one that commits late can appear behind those that you
        have read. A pull endpoint (`pullEvents`) returns every event.
        """
        scanned_rows, columns = plan_event_scan(self.actor, self.filters)
        self.paginator.scan_limiter = _limit_event_scan(scanned_rows, columns, self.filters)
        filters = dict(self.filters)
        of_kind = match_owner_kind(filters.pop("owner_kind", None))
        # Exclude the events that replays and backfills create for one endpoint.
        rows = visible_events(self.actor).filter(
            of_kind, replay_of=None, backfill_endpoint_id=None, **filters
        )
        rows = rows.defer("body")
        if indexed_filters := {
            name: self.filters[name] for name in ("subject", "owner_id") if name in self.filters
        }:
            matches = find_exact_matches(visible_events(self.actor), **indexed_filters)
            # If an index supplied the IDs of all matches, no scan is needed.
            if matches.ids is not None:
                rows, self.paginator.scan_limiter = rows.filter(pk__in=matches.ids), None
        return self.respond_with_page(
            self.paginate_queryset(rows.order_by(*(f"-{column}" for column in columns)))
        )

    @Operation(
        "createEvent",
        permission=EVENTS_WRITE,
        request=serializers.EventCreate,
        media_types={
            cloudevents.STRUCTURED_MEDIA_TYPE: cloudevents.CloudEvent,
            cloudevents.BATCH_MEDIA_TYPE: cloudevents.CloudEventList,
        },
        response=serializers.EventAccepted,
        alternate_response=serializers.EventsAccepted,
        status=202,
        errors=("tenant_not_found",),
    )
    def create(self, request: Request) -> Response:
        """Create an event.

        Stores the event and sends it to all webhooks that subscribe to it.

        You can also send CloudEvents 1.0 in structured mode, in binary mode or as a batch of at most 500
        events. In binary mode, the attributes are `ce-` headers and the body is the event's data. A
        CloudEvent's `source` and `dataschema` are not stored, and neither are extensions that the request
        schema does not list. If receivers need these values, include them in `data`.
        """
        if cloudevents.is_batch(request.META):
            self._throttle_batch(self.get_parsed_body())
            events = cloudevents.CloudEventList().run_validation(self.get_parsed_body())
            self._check_tenants(events, "{index}/tenantid")
            recorded = ingest_many(self.actor, events, names=cloudevents.FIELD_NAMES)
            self._set_quota_headers(recorded)
            data = serializers.EventsAccepted({"data": recorded.refs}).data
            return Response(data, status=self.operation.status)
        if self._is_binary_cloudevent() or get_media_type(request.META) == cloudevents.STRUCTURED_MEDIA_TYPE:
            event = cloudevents.CloudEvent().run_validation(self.get_parsed_body())
            self._check_tenants([event], "tenantid")
            recorded = ingest(self.actor, event, cloudevents.FIELD_NAMES)
        else:
            event = self.validated_data()
            self._check_tenants([event], "tenant_id")
            recorded = ingest(self.actor, event)
        self._set_quota_headers(recorded)
        return self.respond(recorded.refs[0])

    def get_media_types(self) -> frozenset[str]:
        """Return the accepted media types. A binary CloudEvent can have any JSON type, or none."""
        media_type = get_media_type(self.request.META)
        is_json = not media_type or cloudevents.JSON_MEDIA_TYPE.fullmatch(media_type)
        return super().get_media_types() | (
            {media_type} if is_json and self._is_binary_cloudevent() else set()
        )

    def get_parsed_body(self) -> Any:
        """Return the parsed body, converting a binary CloudEvent to structured mode."""
        data = self.request.data
        return cloudevents.from_headers(self.request.META, data) if self._is_binary_cloudevent() else data

    def _is_binary_cloudevent(self) -> bool:
        return self.action == "create" and cloudevents.is_binary(self.request.META)

    def _check_tenants(self, events: Sequence[Mapping[str, Any]], path: str) -> None:
        tenant_ids = {path.format(index=index): event.get("tenant_id") for index, event in enumerate(events)}
        check_tenants(self.request, tenant_ids)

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

        Creates either all of the events or none of them. A request can contain at most 500 events and 5 MiB.
        Each error includes the index of the event that caused it.
        """
        body = self.get_parsed_body()
        self._throttle_batch(body.get("events") if isinstance(body, dict) else None)
        events = self.validated_data()["events"]
        self._check_tenants(events, "events/{index}/tenant_id")
        recorded = ingest_many(self.actor, events, path_prefix="events/")
        self._set_quota_headers(recorded)
        return self.respond({"data": recorded.refs})

    @Operation(
        "getEvent",
        staff_permissions=("view_event",),
        response=serializers.EventDetail,
        errors=("event_not_found",),
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get an event."""
        event = find_event(self.actor, id)
        body = load_body(self.actor, event)
        # A large event counts as several requests toward the rate limit.
        if extra_requests := len(body or b"") // BYTES_PER_REQUEST:
            CallerThrottle().count(self.request, self, extra_requests)
        envelope = loads_exact(body) if body else {}
        return self.respond(
            event,
            data=envelope.get("data"),
            sequence_id=envelope.get("sequence_id"),
            type_version=envelope.get("type_version", 1) if body else None,
            context=envelope.get("context"),
        )

    @Operation(
        "cancelEvent",
        permission=EVENTS_WRITE,
        response=serializers.Event,
        errors=("event_not_found", "event_not_delayed"),
    )
    @action(detail=True, methods=["post"])
    def cancel(self, request: Request, id: str) -> Response:
        """Cancel a delayed event.

        Cancels an event whose `deliver_at` is still in the future, so that no webhook receives it. Canceling
        it again has no effect. A tenant or partner can cancel an event that also goes to webhooks outside its
        scope only if the event was created within that scope.
        """
        event = find_event(self.actor, id)
        self.validate_empty_body()
        event.cancelled_at = cancel_delayed_event(self.actor, event)
        return self.respond(event)

    @Operation(
        "getEventEvidence",
        staff_permissions=("view_event",),
        response=serializers.Evidence,
        errors=("event_not_found",),
    )
    @action(detail=True)
    def evidence(self, request: Request, id: str) -> Response:
        """Get the tamper-evident record of an event's delivery attempts.

        Returns a hash chain of all attempts to send the event to your webhooks. Verify the chain with the
        `webhooks_verify` command. The chain is empty if the operator has not enabled evidence.
        """
        event = find_event(self.actor, id)
        return self.respond(export_evidence(self.actor, event))

    @Operation(
        "listEventOutcomes",
        staff_permissions=STAFF_PERMISSIONS,
        query=PageQuery,
        response=Outcome,
        errors=("event_not_found",),
    )
    @action(detail=True)
    def outcomes(self, request: Request, id: str) -> Response:
        """List what became of an event.

        Returns the event's delivery to each of your webhooks whose scope covers it, or the reason why there
        is none. The tenant's webhooks come first, then the partner's and the platform's, each newest first.
        """
        event = find_event(self.actor, id)
        # The API has no deleted webhooks, even for staff.
        among = visible_endpoints(self.actor) if self.actor.is_operator else None

        def read_page(last_key: Key | None, limit: int) -> tuple[Any, Key | None]:
            cursor = last_key[0] if last_key else None
            page = list_outcomes(self.actor, [event], among=among, cursor=cursor, limit=limit)
            return page.rows, None if page.cursor is None else [page.cursor]

        return self.respond_with_page(self.paginator.paginate(read_page, request, self))


@extend_schema(tags=["Events"])
class EventTypeViewSet(ApiViewSet):
    """List the registered event types, and samples of their events."""

    @Operation("listEventTypes", response=serializers.EventTypes)
    def list(self, request: Request) -> Response:
        """List event types."""
        return self.respond({"data": publish_event_types(list_active_types(), self.language)})

    @Operation(
        "listEventSamples",
        staff_permissions=("view_event",),
        response=serializers.EventSamples,
        errors=("not_found",),
        is_expensive=True,
    )
    @action(detail=False)
    def samples(self, request: Request, name: str) -> Response:
        """Get samples of an event type.

        Returns your newest events of the type as a new webhook would receive them, without personal fields.
        If you have no recent event, returns the type's example.
        """
        name = from_url_name(name)
        if len(name) > MAX_PATTERN_LENGTH or not EVENT_TYPE.fullmatch(name):
            raise ApiError("not_found")
        bodies = load_samples(self.actor, name)
        if extra_requests := sum(map(len, bodies)) // BYTES_PER_REQUEST:
            CallerThrottle().count(self.request, self, extra_requests)
        example = None if bodies else _find_example(name)
        data = [example] if example else [loads_exact(body) for body in bodies]
        return self.respond({"is_example": example is not None, "data": data})


def _find_example(name: str) -> dict[str, Any] | None:
    if event_type := get_event_type(name):
        return envelope_example(publish_event_type(event_type))
    return next((envelope_example(own) for own in OPERATIONAL_TYPES if own.name == name), None)


def _limit_event_scan(
    scanned_rows: QuerySet[Event], columns: tuple[str, ...], filters: Mapping[str, Any]
) -> ScanLimiter:
    limiter = limit_scan(scanned_rows, *columns)
    period = Period(since=filters.get("occurred_at__gte"), until=filters.get("occurred_at__lt"), due_by=None)
    if columns != ("pk",) or not (period.since or period.until):
        return limiter
    keys = EventKeys(period, has_due_events=False)
    return skip_other_periods(limiter, keys.find_previous, "pk", has_until=bool(period.until))


def plan_event_scan(actor: Actor, filters: dict[str, Any]) -> tuple[QuerySet[Event], tuple[str, ...]]:
    """Return the events that a list must scan, and the columns of the index that orders them.

    A tenant's or partner's events are indexed by `occurred_at`. The list of all events can be ordered only by
    primary key.
    """
    rows = Event.objects.all()
    tenant_id = actor.scope_id if actor.scope == "tenant" else filters.get("tenant_id")
    # A cursor contains the ordering values of the last row that was scanned. Scan only rows in the caller's
    # scope, so that the cursor reveals nothing about another tenant's events.
    if actor.scope == "partner":
        scanned_rows = rows.filter(partner_id=actor.scope_id)
    elif tenant_id is not None:
        scanned_rows = rows.filter(tenant_id=tenant_id)
    else:
        # This scan can include events outside the caller's environment. That is safe, because the cursor
        # contains only a primary key and no timestamp.
        return rows.all(), ("pk",)
    if actor.environment is not None:
        # Events in the `test` environment have their own indexes. A scan for live events skips over them,
        # which is cheap because they are rare.
        scanned_rows = scanned_rows.filter(environment=actor.environment)
    time_filters = {name: value for name, value in filters.items() if name.startswith("occurred_at")}
    return scanned_rows.filter(**time_filters), ("occurred_at", "pk")
