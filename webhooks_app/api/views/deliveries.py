"""Views for deliveries, attempts and background jobs.

Deliveries are listed by event, newest first, without a table scan. For a few endpoints, the query merges the
newest rows of each from the per-endpoint index. For many endpoints, it scans the index of all deliveries by
event.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final
from uuid import UUID

from django.db.models import Q
from django.http import HttpResponseBase
from drf_spectacular.utils import extend_schema
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.actor import WEBHOOKS_REPLAY, Actor
from ...actions.access.visible import (
    find_hidden_responses,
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
from ...actions.jobs.bulk_retry import bulk_retry
from ...actions.jobs.job import cancel_job
from ...actions.jobs.recover import recover
from ...core.states import UNDELIVERED_STATES
from ...db.keyset import Key, limit_scan_per_owner
from ...models import Attempt, Event, Job
from ...pages.exports import select_attempts, stream_export
from ..schema import Operation
from ..serializers import deliveries as serializers
from .base import ApiViewSet

_ATTEMPT_PERMISSIONS: Final = ("view_attempt", "view_endpoint", "view_event")
# The margin for converting a time filter to a range of attempt IDs. An ID starts with the lease time on the
# worker's clock, but the row is created after the response arrives.
_ATTEMPT_ID_MARGIN: Final = timedelta(hours=1)
_MAX_MILLIS: Final = (1 << 48) - 1


@extend_schema(tags=["Deliveries"])
class DeliveryViewSet(ApiViewSet):
    """The deliveries of all webhooks."""

    @Operation(
        "listDeliveries",
        staff=("view_delivery",),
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
        staff=("view_delivery",),
        query=serializers.DeliveryExportQuery,
        is_export=True,
        is_expensive=True,
    )
    @action(detail=False)
    def export(self, request: Request) -> HttpResponseBase:
        """Export deliveries.

        Streams all deliveries that match the filters. If there are more than the limit, by default a million,
        the request fails.
        """
        rows = _select_deliveries(self.actor, self.filters).select_all()
        return stream_export(self.actor, rows, self.query["format"])

    @Operation(
        "getDelivery", staff=("view_delivery",), response=serializers.Delivery, errors=("delivery_not_found",)
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get a delivery."""
        return self.respond(get_delivery(self.actor, id))

    @Operation(
        "resendDelivery",
        permission=WEBHOOKS_REPLAY,
        staff=("change_endpoint", "view_attempt", "view_delivery", "view_event"),
        response=serializers.Attempt,
        errors=(
            "delivery_not_found",
            "delivery_in_flight",
            "webhook_disabled",
            "tenant_suspended",
            "not_subscribed",
            "event_unavailable",
        ),
        is_expensive=True,
    )
    @action(detail=True, methods=["post"])
    def resend(self, request: Request, id: str) -> Response:
        """Resend a delivery.

        Sends it once, immediately, and returns the attempt, whether it succeeded or not. A success ends the
        delivery; a failure changes neither its state nor its retries.
        """
        delivery = get_delivery(self.actor, id)
        self.validated_data()
        attempt = resend(self.actor, delivery)
        return self.respond(attempt, withheld=find_hidden_responses(self.actor, [attempt]))

    @Operation(
        "cancelDelivery",
        staff=("change_endpoint", "view_delivery"),
        response=serializers.Delivery,
        errors=("delivery_not_found", "delivery_in_flight", "delivery_ended"),
    )
    @action(detail=True, methods=["post"])
    def cancel(self, request: Request, id: str) -> Response:
        """Cancel a delivery.

        Cancels a pending delivery so that it is not attempted again.
        """
        delivery = get_delivery(self.actor, id)
        self.validated_data()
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
    @action(detail=False, methods=["post"], url_path="bulk-retry")
    def bulk_retry(self, request: Request) -> Response:
        """Retry deliveries in bulk.

        Starts a job that retries the deliveries selected by the filters, at most a million. It skips events
        that are expired or past their retention, and disabled webhooks. If `webhook_id` is disabled, the
        request fails.
        """
        filters = self.validated_data()
        endpoint = get_endpoint(self.actor, filters.pop("webhook_id")) if "webhook_id" in filters else None
        return self.respond(bulk_retry(self.actor, endpoint=endpoint, **filters))


@extend_schema(tags=["Deliveries"])
class WebhookDeliveryViewSet(ApiViewSet):
    """The deliveries, attempts and missed events of one endpoint."""

    @Operation(
        "listWebhookDeliveries",
        staff=("view_delivery",),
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
        staff=_ATTEMPT_PERMISSIONS,
        query=serializers.AttemptQuery,
        response=serializers.Attempt,
        errors=("webhook_not_found",),
    )
    @action(detail=True)
    def attempts(self, request: Request, id: str) -> Response:
        """List a webhook's attempts."""
        endpoint, filters = get_endpoint(self.actor, id), self.filters
        self.paginator.scan_limiter = limit_scan_per_owner(
            Attempt,
            {"endpoint_id": [endpoint.pk]},
            "id",
            is_filtered=bool(filters),
            since=_get_min_attempt_id(filters["created_at__gte"], -_ATTEMPT_ID_MARGIN)
            if "created_at__gte" in filters
            else None,
            until=_get_min_attempt_id(filters["created_at__lt"], _ATTEMPT_ID_MARGIN)
            if "created_at__lt" in filters
            else None,
        )
        rows = endpoint.attempts.using(conf.current().DATABASE).filter(**filters)
        page = self.paginate_queryset(rows.select_related("delivery"))
        return self.respond_with_page(page, withheld=find_hidden_responses(self.actor, page))

    @Operation(
        "exportWebhookAttempts",
        staff=_ATTEMPT_PERMISSIONS,
        query=serializers.AttemptExportQuery,
        errors=("webhook_not_found",),
        is_export=True,
        is_expensive=True,
    )
    @action(detail=True, url_path="attempts/export")
    def export_attempts(self, request: Request, id: str) -> HttpResponseBase:
        """Export a webhook's attempts.

        Streams all attempts that match the filters, including tests.
        """
        endpoint, filters = get_endpoint(self.actor, id), self.filters
        file_format = filters.pop("format")
        rows = endpoint.attempts.using(conf.current().DATABASE).filter(**filters)
        return stream_export(self.actor, rows, file_format)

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

        Returns the events that the webhook should have received and has not. A page may be
        short or empty and still have a `next_cursor`.
        """
        endpoint = get_endpoint(self.actor, id)
        span = {"since": self.filters.get("occurred_at__gte"), "until": self.filters.get("occurred_at__lt")}

        def read(last: Key | None, limit: int) -> tuple[Sequence[Any], Key | None]:
            page = list_missed_events(
                self.actor, endpoint, cursor=last[0] if last else None, limit=limit, **span
            )
            return page.rows, None if page.cursor is None else [page.cursor]

        return self.respond_with_page(self.paginator.paginate(read, request, self))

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

        Starts a job that queues the events that the webhook has missed: failed deliveries, and events that
        were never queued for it. Current events take precedence.
        """
        endpoint = get_endpoint(self.actor, id)
        return self.respond(recover(self.actor, endpoint, **self.validated_data()))


@extend_schema(tags=["Deliveries"])
class AttemptViewSet(ApiViewSet):
    """Retrieve and export attempts."""

    @Operation(
        "exportAttempts",
        staff=(*_ATTEMPT_PERMISSIONS, "view_delivery"),
        query=serializers.DeliveryExportQuery,
        is_export=True,
        is_expensive=True,
    )
    @action(detail=False)
    def export(self, request: Request) -> HttpResponseBase:
        """Export attempts.

        The filters select deliveries, as in the list of deliveries. All attempts of those deliveries are
        streamed.
        """
        deliveries = _select_deliveries(self.actor, self.filters).select_all()
        return stream_export(self.actor, select_attempts(deliveries), self.query["format"])

    @Operation(
        "getAttempt", staff=_ATTEMPT_PERMISSIONS, response=serializers.Attempt, errors=("attempt_not_found",)
    )
    def retrieve(self, request: Request, id: str) -> Response:
        """Get an attempt."""
        attempt = get_attempt(self.actor, id)
        return self.respond(attempt, withheld=find_hidden_responses(self.actor, [attempt]))


@extend_schema(tags=["Jobs"])
class JobViewSet(ApiViewSet):
    """List, retrieve and cancel background jobs."""

    @Operation("listJobs", staff=("view_job",), query=serializers.JobQuery, response=serializers.Job)
    def list(self, request: Request) -> Response:
        """List jobs."""
        owners, filters = get_visible_owners(self.actor), self.filters
        self.paginator.scan_limiter = (
            limit_scan_per_owner(Job, owners, "id", is_filtered=bool(filters)) if owners else None
        )
        rows = visible_jobs(self.actor).filter(**filters).select_related("endpoint")
        return self.respond_with_page(self.paginate_queryset(rows))

    @Operation("getJob", staff=("view_job",), response=serializers.Job, errors=("job_not_found",))
    def retrieve(self, request: Request, id: str) -> Response:
        """Get a job."""
        return self.respond(get_job(self.actor, id))

    @Operation(
        "cancelJob",
        permission=WEBHOOKS_REPLAY,
        staff=("change_endpoint", "view_job"),
        response=serializers.Job,
        errors=("job_not_found", "job_ended"),
    )
    @action(detail=True, methods=["post"])
    def cancel(self, request: Request, id: str) -> Response:
        """Cancel a job.

        A running job stops shortly afterward. Deliveries that it has already queued are still sent.
        """
        job = get_job(self.actor, id)
        self.validated_data()
        return self.respond(cancel_job(self.actor, job))


def _select_deliveries(actor: Actor, filters: Mapping[str, Any]) -> DeliverySelection:
    """Return the actor's deliveries that match the validated query parameters."""

    def pick(*names: str) -> dict[str, Any]:
        return {name: filters[name] for name in names if name in filters}

    endpoints = visible_endpoints(actor).filter(**pick("tenant_id"))
    if "webhook_id" in filters:
        endpoints = endpoints.filter(public_id=filters["webhook_id"])
    status = filters.get("status", "")
    selection = DeliverySelection(
        endpoints=endpoints,
        condition=Q(**pick("state", "last_error", "created_at__gte")) & STATUSES.get(status, Q()),
        until=filters.get("created_at__lt"),
        is_dead=status == "dead" or filters.get("state") in UNDELIVERED_STATES,
    )
    if "event_id" in filters:
        events = Event.objects.using(conf.current().DATABASE)
        selection = selection.filter_events(find_exact_matches(events, public_id=filters["event_id"]))
    if values := pick("subject", "owner_kind", "owner_id"):
        selection = selection.filter_events(find_exact_matches(readable_events(actor), **values))
    return selection.filter_type(filters.get("event_type")).search(actor, filters.get("q"))


def _limit_scan(view: ApiViewSet, selection: DeliverySelection, *keys: str) -> None:
    """Limit the rows that each query scans. A search skips empty pages, but a plain filter does not."""
    view.paginator.scan_limiter = selection.limit_scan(*keys)
    if view.filters.keys() & {"q", "subject", "owner_id"}:
        view.paginator.skips_empty = lambda last: not selection.is_quick_scan(last)


def _get_min_attempt_id(time: datetime, shift: timedelta) -> UUID:
    millis = int((time.timestamp() + shift.total_seconds()) * 1000)
    return UUID(int=min(max(millis, 0), _MAX_MILLIS) << 80)
