"""Views for deliveries, attempts and background jobs.

Deliveries are listed by event, newest first, without a table scan. If the caller can see only a few
endpoints, the query reads each endpoint's newest deliveries from the per-endpoint index and merges them.
Otherwise, the query scans the index that orders all deliveries by event.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final
from uuid import UUID

from django.db.models import Q, QuerySet
from django.http import HttpResponseBase
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import WEBHOOKS_REPLAY, Actor
from ...actions.access.visible import (
    find_unreadable_responses,
    get_attempt,
    get_delivery,
    get_endpoint,
    get_job,
    get_visible_owners,
    visible_endpoints,
    visible_jobs,
)
from ...actions.deliveries.attempt import resend
from ...actions.deliveries.cancel import cancel
from ...actions.deliveries.listing import DeliverySelection
from ...actions.deliveries.missed import list_missed_events
from ...actions.deliveries.replay_selection import STATUSES
from ...actions.deliveries.search import find_exact_matches, readable_events
from ...actions.jobs.backfill import count_backfill, start_backfill
from ...actions.jobs.bulk_retry import bulk_retry
from ...actions.jobs.job import cancel_job
from ...actions.jobs.recover import recover
from ...core.counts import LowerBound
from ...core.states import UNDELIVERED_STATES
from ...db.keyset import Key, ScanLimiter, find_previous_key, limit_scan_per_owner, skip_other_periods
from ...models import Attempt, Endpoint, Event, Job
from ...pages.exports import select_attempts, stream_export
from ..account_prefix import check_tenants
from ..schema import Operation
from ..serializers import deliveries as serializers
from .base import ApiViewSet

_ATTEMPT_PERMISSIONS: Final = ("view_attempt", "view_endpoint", "view_event")
# A filter on `created_at` is converted to a range of attempt IDs, which is widened by this margin. The
# timestamp in an ID comes from the worker's clock at the time when the worker claims the delivery. The margin
# is needed because the attempt's row is created later, after the response arrives.
_ATTEMPT_ID_MARGIN: Final = timedelta(hours=1)
_MAX_UUID_MILLISECONDS: Final = (1 << 48) - 1


@extend_schema(tags=["Deliveries"])
class DeliveryViewSet(ApiViewSet):
    """The deliveries of all webhooks."""

    @Operation(
        "listDeliveries",
        staff_permissions=("view_delivery",),
        query=serializers.AllDeliveriesQuery,
        response=serializers.Delivery,
    )
    def list(self, request: Request) -> Response:
        """List deliveries."""
        selection = _select_deliveries(self.actor, self.filters)
        _limit_scan(self, selection, "event_id", "pk")
        rows = selection.select_page().order_by("-event_id", "-pk")
        page = self.paginate_queryset(rows.select_related("endpoint").prefetch_related("event"))
        return self.respond_with_page(page)

    @Operation(
        "exportDeliveries",
        staff_permissions=("view_delivery",),
        query=serializers.DeliveryExportQuery,
        is_export=True,
        is_expensive=True,
    )
    @action(detail=False)
    def export(self, request: Request) -> HttpResponseBase:
        """Export deliveries.

        Streams all deliveries that match the filters. The request fails if more deliveries match than the
        export limit allows, which is a million by default.
        """
        rows = _select_deliveries(self.actor, self.filters).select_all()
        return stream_export(self.actor, rows, self.query["format"])

    @Operation(
        "getDelivery",
        staff_permissions=("view_delivery",),
        response=serializers.Delivery,
        errors=("delivery_not_found",),
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get a delivery."""
        return self.respond(get_delivery(self.actor, id))

    @Operation(
        "resendDelivery",
        permission=WEBHOOKS_REPLAY,
        staff_permissions=("change_endpoint", "view_attempt", "view_delivery", "view_event"),
        response=serializers.Attempt,
        errors=(
            "delivery_not_found",
            "delivery_in_flight",
            "webhook_disabled",
            "tenant_suspended",
            "not_subscribed",
            "pull_endpoint",
            "event_unavailable",
            "event_delayed",
            "sending_paused",
            "unsupported_server",
        ),
        is_expensive=True,
    )
    @action(detail=True, methods=["post"])
    def resend(self, request: Request, id: str) -> Response:
        """Resend a delivery.

        Makes one attempt immediately and returns that attempt, whether it succeeded or not. If the attempt
        succeeds, the delivery is finished. If it fails, the delivery keeps its state and its retry schedule.
        """
        delivery = get_delivery(self.actor, id)
        self.validate_empty_body()
        attempt = resend(self.actor, delivery)
        return self.respond(attempt, hide_responses_of=find_unreadable_responses(self.actor, [attempt]))

    @Operation(
        "cancelDelivery",
        staff_permissions=("change_endpoint", "view_delivery"),
        response=serializers.Delivery,
        errors=("delivery_not_found", "delivery_in_flight", "delivery_ended"),
    )
    @action(detail=True, methods=["post"])
    def cancel(self, request: Request, id: str) -> Response:
        """Cancel a delivery.

        Cancels a pending delivery so that it is not attempted again.
        """
        delivery = get_delivery(self.actor, id)
        self.validate_empty_body()
        return self.respond(cancel(self.actor, delivery))

    @Operation(
        "retryDeliveries",
        permission=WEBHOOKS_REPLAY,
        request=serializers.BulkRetry,
        response=serializers.Job,
        status=202,
        errors=("webhook_not_found", "webhook_disabled"),
        is_expensive=True,
    )
    @action(detail=False, methods=["post"])
    def bulk_retry(self, request: Request) -> Response:
        """Retry deliveries in bulk.

        Starts a job that retries up to a million deliveries that match the filters. The job skips disabled
        webhooks, and events that are expired or past their retention period. If `webhook_id` names a disabled
        webhook, the request fails.
        """
        filters = self.validated_data()
        endpoint = get_endpoint(self.actor, filters.pop("webhook_id")) if "webhook_id" in filters else None
        if endpoint is None:  # The job would cover the caller's whole scope.
            check_tenants(request, {"webhook_id": None})
        return self.respond(bulk_retry(self.actor, endpoint=endpoint, **filters))


@extend_schema(tags=["Deliveries"])
class WebhookDeliveryViewSet(ApiViewSet):
    """The deliveries, attempts and missed events of one endpoint."""

    @Operation(
        "listWebhookDeliveries",
        staff_permissions=("view_delivery",),
        query=serializers.DeliveryQuery,
        response=serializers.Delivery,
        errors=("webhook_not_found",),
    )
    @action(detail=True)
    def deliveries(self, request: Request, id: str) -> Response:
        """List a webhook's deliveries."""
        endpoint = get_endpoint(self.actor, id)
        selection = replace(_select_deliveries(self.actor, self.filters), endpoint_id=endpoint.pk)
        _limit_scan(self, selection, "event_id")
        page = self.paginate_queryset(selection.select_page().order_by("-event_id").prefetch_related("event"))
        for delivery in page:
            delivery.endpoint = endpoint
        return self.respond_with_page(page)

    @Operation(
        "listWebhookAttempts",
        staff_permissions=_ATTEMPT_PERMISSIONS,
        query=serializers.AttemptQuery,
        response=serializers.Attempt,
        errors=("webhook_not_found",),
    )
    @action(detail=True)
    def attempts(self, request: Request, id: str) -> Response:
        """List a webhook's attempts."""
        endpoint, filters = get_endpoint(self.actor, id), self.filters
        self.paginator.scan_limiter = _limit_attempt_scan(endpoint, filters)
        rows = _select_attempts(endpoint, filters)
        page = self.paginate_queryset(rows.select_related("delivery"))
        return self.respond_with_page(page, hide_responses_of=find_unreadable_responses(self.actor, page))

    @Operation(
        "exportWebhookAttempts",
        staff_permissions=_ATTEMPT_PERMISSIONS,
        query=serializers.AttemptExportQuery,
        errors=("webhook_not_found",),
        is_export=True,
        is_expensive=True,
    )
    @action(detail=True)
    def export_attempts(self, request: Request, id: str) -> HttpResponseBase:
        """Export a webhook's attempts.

        Streams all attempts that match the filters, including those of test events.
        """
        endpoint, filters = get_endpoint(self.actor, id), self.filters
        file_format = filters.pop("format")
        return stream_export(self.actor, _select_attempts(endpoint, filters), file_format)

    @Operation(
        "listMissedEvents",
        query=serializers.MissedQuery,
        response=serializers.MissedEvent,
        errors=("webhook_not_found",),
        is_expensive=True,
    )
    @action(detail=True)
    def missed(self, request: Request, id: str) -> Response:
        """List missed events.

        Returns the events that the webhook should have received but has not received. A page may be short or
        empty and still have a `next_cursor`.
        """
        endpoint = get_endpoint(self.actor, id)
        time_range = {
            "since": self.filters.get("occurred_at__gte"),
            "until": self.filters.get("occurred_at__lt"),
        }

        def read_page(last_key: Key | None, limit: int) -> tuple[Sequence[Any], Key | None]:
            page = list_missed_events(
                self.actor, endpoint, cursor=last_key[0] if last_key else None, limit=limit, **time_range
            )
            return page.rows, None if page.cursor is None else [page.cursor]

        return self.respond_with_page(self.paginator.paginate(read_page, request, self))

    @Operation(
        "recoverWebhook",
        permission=WEBHOOKS_REPLAY,
        request=serializers.Recover,
        response=serializers.Job,
        status=202,
        errors=("webhook_not_found", "webhook_disabled"),
        is_expensive=True,
    )
    @action(detail=True, methods=["post"])
    def recover(self, request: Request, id: str) -> Response:
        """Recover missed events.

        Starts a job that queues the events that the webhook has missed. These are the events whose delivery
        finished without success, and the events that were never queued for the webhook. New events take
        precedence over recovered events.
        """
        endpoint = get_endpoint(self.actor, id)
        return self.respond(recover(self.actor, endpoint, **self.validated_data()))

    @Operation(
        "backfillWebhook",
        permission=WEBHOOKS_REPLAY,
        request=serializers.Backfill,
        response=serializers.Job,
        status=202,
        errors=("webhook_not_found", "webhook_disabled", "backfill_running"),
        is_expensive=True,
    )
    @action(detail=True, methods=["post"])
    def backfill(self, request: Request, id: str) -> Response:
        """Send existing data.

        Starts a job that sends each existing object to this webhook, as an event with `"backfill": true`.
        New events take precedence. If the request selects nothing, the error says why.
        """
        return self.respond(start_backfill(self.actor, get_endpoint(self.actor, id), **self.validated_data()))

    @Operation(
        "countWebhookBackfill",
        permission=WEBHOOKS_REPLAY,
        response=serializers.BackfillCounts,
        errors=("webhook_not_found",),
        is_expensive=True,
    )
    @action(detail=True)
    def count_backfill(self, request: Request, id: str) -> Response:
        """Count existing data.

        Lists the event types that a backfill can send to this webhook, with their numbers of objects.
        """
        counts = count_backfill(self.actor, get_endpoint(self.actor, id))
        rows = [
            {"type": name, "count": count, "is_lower_bound": isinstance(count, LowerBound)}
            for name, count in counts.items()
        ]
        return self.respond({"data": rows})


@extend_schema(tags=["Deliveries"])
class AttemptViewSet(ApiViewSet):
    """Retrieve and export attempts."""

    @Operation(
        "exportAttempts",
        staff_permissions=(*_ATTEMPT_PERMISSIONS, "view_delivery"),
        query=serializers.DeliveryExportQuery,
        is_export=True,
        is_expensive=True,
    )
    @action(detail=False)
    def export(self, request: Request) -> HttpResponseBase:
        """Export attempts.

        Streams all attempts of the deliveries that match the filters. The filters are the same as in the list
        of deliveries.
        """
        deliveries = _select_deliveries(self.actor, self.filters).select_all()
        return stream_export(self.actor, select_attempts(deliveries), self.query["format"])

    @Operation(
        "getAttempt",
        staff_permissions=_ATTEMPT_PERMISSIONS,
        response=serializers.Attempt,
        errors=("attempt_not_found",),
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get an attempt."""
        attempt = get_attempt(self.actor, id)
        return self.respond(attempt, hide_responses_of=find_unreadable_responses(self.actor, [attempt]))


@extend_schema(tags=["Jobs"])
class JobViewSet(ApiViewSet):
    """List, retrieve and cancel background jobs."""

    @Operation(
        "listJobs", staff_permissions=("view_job",), query=serializers.JobQuery, response=serializers.Job
    )
    def list(self, request: Request) -> Response:
        """List jobs."""
        owner_ids_by_column, filters = get_visible_owners(self.actor), self.filters
        self.paginator.scan_limiter = (
            limit_scan_per_owner(Job, owner_ids_by_column, "id", is_filtered=bool(filters))
            if owner_ids_by_column
            else None
        )
        rows = visible_jobs(self.actor).filter(**filters).select_related("endpoint__state")
        return self.respond_with_page(self.paginate_queryset(rows))

    @Operation("getJob", staff_permissions=("view_job",), response=serializers.Job, errors=("job_not_found",))
    def retrieve(self, request: Request, id: str) -> Response:
        """Get a job."""
        return self.respond(get_job(self.actor, id))

    @Operation(
        "cancelJob",
        permission=WEBHOOKS_REPLAY,
        staff_permissions=("change_endpoint", "view_job"),
        response=serializers.Job,
        errors=("job_not_found", "job_ended"),
    )
    @action(detail=True, methods=["post"])
    def cancel(self, request: Request, id: str) -> Response:
        """Cancel a job.

        A running job stops shortly afterward. Deliveries that it has already queued are still sent.
        """
        job = get_job(self.actor, id)
        self.validate_empty_body()
        return self.respond(cancel_job(self.actor, job))


def _select_deliveries(actor: Actor, filters: Mapping[str, Any]) -> DeliverySelection:
    """Return the actor's deliveries that match the validated query parameters."""

    def pick_filters(*names: str) -> dict[str, Any]:
        return {name: filters[name] for name in names if name in filters}

    endpoints = visible_endpoints(actor).filter(**pick_filters("tenant_id"))
    if "webhook_id" in filters:
        endpoints = endpoints.filter(public_id=filters["webhook_id"])
    status = filters.get("status", "")
    selection = DeliverySelection(
        endpoints=endpoints,
        condition=Q(**pick_filters("state", "last_error")) & STATUSES.get(status, Q()),
        since=filters.get("created_at__gte"),
        until=filters.get("created_at__lt"),
        is_dead=status == "dead" or filters.get("state") in UNDELIVERED_STATES,
    )
    if "event_id" in filters:
        events = Event.objects.all()
        selection = selection.filter_events(find_exact_matches(events, public_id=filters["event_id"]))
    if values := pick_filters("subject", "owner_kind", "owner_id"):
        selection = selection.filter_events(find_exact_matches(readable_events(actor), **values))
    return selection.filter_type(filters.get("event_type")).search(actor, filters.get("q"))


def _limit_scan(view: ApiViewSet, selection: DeliverySelection, *columns: str) -> None:
    """Limit the rows that each query scans.

    If none of the scanned rows match, the caller normally gets an empty page and a cursor to continue from.
    For a search (`q`, `subject` or `owner_id`), the paginator instead continues with the next rows. The first
    page of a search for partial text is an exception: it covers only the newest rows, even if none of them
    match.
    """
    view.paginator.scan_limiter = selection.limit_scan(*columns)
    view.paginator.warnings = selection.warnings
    if view.filters.keys() & {"q", "subject", "owner_id"}:
        view.paginator.should_skip_empty_pages = lambda last_key: not selection.is_quick_scan(last_key)


def _limit_attempt_scan(endpoint: Endpoint, filters: Mapping[str, Any]) -> ScanLimiter:
    limiter = limit_scan_per_owner(Attempt, {"endpoint_id": [endpoint.pk]}, "id", is_filtered=bool(filters))
    times = {name: time for name, time in filters.items() if name.startswith("created_at")}

    def find_previous(last: UUID | str | None) -> Any:
        if last is None:  # If the endpoint has no older attempts, a search could read those of all others.
            return _get_min_attempt_id(times["created_at__lt"], _ATTEMPT_ID_MARGIN)
        if endpoint.pull and (since := times.get("created_at__gte")):  # A search would have no lower bound.
            return last if UUID(str(last)) >= _get_min_attempt_id(since, -_ATTEMPT_ID_MARGIN) else None
        return find_previous_key(_select_attempts(endpoint, times), last)

    if not times:
        return limiter
    return skip_other_periods(limiter, find_previous, "pk", has_until="created_at__lt" in times)


def _select_attempts(endpoint: Endpoint, filters: Mapping[str, Any]) -> QuerySet[Attempt]:
    """Return the endpoint's matching attempts. A period also limits their IDs, which have an index."""
    rows = endpoint.attempts.using(conf.current().DATABASE).filter(**filters)
    # At a pull endpoint, an ID has the time of the offer, whose result can be recorded any time later.
    if not endpoint.pull and (since := filters.get("created_at__gte")):
        rows = rows.filter(pk__gte=_get_min_attempt_id(since, -_ATTEMPT_ID_MARGIN))
    if until := filters.get("created_at__lt"):
        rows = rows.filter(pk__lte=_get_min_attempt_id(until, _ATTEMPT_ID_MARGIN))
    return rows


def _get_min_attempt_id(time: datetime, shift: timedelta) -> UUID:
    """Return the lowest attempt ID for `time + shift`. An ID's first 48 bits are Unix milliseconds."""
    milliseconds = int((time.timestamp() + shift.total_seconds()) * 1000)
    return UUID(int=min(max(milliseconds, 0), _MAX_UUID_MILLISECONDS) << 80)
