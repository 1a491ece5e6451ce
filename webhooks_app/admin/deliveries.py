"""Deliveries: their state, and ways to send them again or cancel them."""

from itertools import groupby
from typing import Any

from django import forms
from django.contrib import admin, messages
from django.core.exceptions import PermissionDenied
from django.db.models import Prefetch, QuerySet
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.urls.resolvers import URLPattern

from .. import conf
from ..actions.access.actor import VIEW_EVENT, Actor, missing
from ..actions.access.visible import get_endpoint
from ..actions.deliveries.attempt import resend
from ..actions.deliveries.cancel import cancel
from ..actions.deliveries.replay import replay
from ..actions.jobs.bulk_retry import STATUSES, bulk_retry, retryable
from ..actions.jobs.job import MAX_TOTAL
from ..core.ids import parse_delivery_id, parse_id
from ..core.states import ERRORS
from ..core.trimming import trim
from ..db import transactions
from ..exceptions import ActionError
from ..models import Delivery, Endpoint, Event
from ..pages import texts
from ..pages.deliveries import ANSWERS
from ..pages.forms import MomentField, TrimMixin
from ..tenancy import name_owners
from . import display
from .base import EvidenceAdmin, may_read_events, run_for_each, selected, staff_actor
from .delivery_list import AnswerFilter, PeriodFilter, StateFilter, rows_of, time_column
from .events import OF_EACH, find_events
from .pages import Action, action_page

MAX_REPLAYED = 100
# Each waits for its response.
MAX_RESENT = 5
# As the API asks: whoever resends sees what comes back.
RESEND = ("change_endpoint", "view_attempt", "view_delivery", VIEW_EVENT)
# What the bulk retry selects by, in words; "" are those that failed.
ENDS = {
    "dead": "Failed or cancelled",
    "failed": "Retrying",
    "cancelled": "Cancelled",
    "exhausted": "Failed: no try was left",
    "failed_permanent": "Failed: refused for good",
    "window_exceeded": "Failed: out of time",
    "expired": "Failed: too old to send",
    "dead_lettered": "Failed: could not be sent",
}


class RetryForm(TrimMixin, forms.Form):
    """The deliveries to retry; the times are in the time zone that the page names."""

    webhook_id = forms.CharField(
        required=False,
        label="Webhook",
        widget=forms.TextInput(attrs={"size": 40}),
        help_text="Id of a webhook. Empty: all that are enabled.",
    )
    status = forms.ChoiceField(
        required=False,
        label="State",
        choices=[("", "Failed"), *((name, ENDS[name]) for name in STATUSES)],
    )
    error = forms.ChoiceField(
        required=False,
        label="Last answer",
        choices=[("", "Any"), *((code, ANSWERS[code]) for code in ANSWERS)],
    )
    event_type = forms.CharField(required=False, help_text="For example order.paid. Empty: any.")
    since = MomentField(required=False, help_text="Events that occurred from then on.")
    until = MomentField(required=False, help_text="Events that occurred before then.")


def _selection(actor: Actor, values: dict[str, Any]) -> dict[str, Any]:
    """Return a RetryForm's values as the arguments of the action."""
    chosen = {name: value or None for name, value in values.items()}
    public_id = chosen.pop("webhook_id")
    return {**chosen, "endpoint": public_id and get_endpoint(actor, public_id)}


RETRY = Action(
    title="Retry deliveries",
    text="Restarts the retry schedule of the selected deliveries, in the background and behind live traffic. "
    f"Selects at most {MAX_TOTAL:,}. Skips what has expired or is past its retention.",
    button="Retry",
    form=RetryForm,
    count=lambda actor, _, values: retryable(actor, **_selection(actor, values)),
    run=lambda actor, _, values: bulk_retry(actor, **_selection(actor, values)),
)


class DeliveryAdmin(EvidenceAdmin):
    """One event for one endpoint."""

    list_filter = (StateFilter, PeriodFilter, AnswerFilter)
    change_list_template = "admin/webhooks_app/delivery_change_list.html"
    change_form_template = "admin/webhooks_app/delivery_change_form.html"
    search_help_text = "Order, customer or event type"
    actions = ("send_again", "send_once", "cancel_selected")
    fields = (
        ("public_id", "state", "last_error"),
        ("endpoint_link", "event_link", "attempts_link"),
        ("attempts", "step", "deferrals", "lapses"),
        ("priority", "due_at", "lease_until"),
        ("occurred_at", "created_at", "expires_at"),
        ("first_delivered_at", "finished_at"),
    )

    def get_queryset(self, request: HttpRequest) -> QuerySet[Delivery]:
        """Return the rows with their endpoints and events; one query for each."""
        events = Prefetch("event", Event.objects.using(self.alias(request)).defer("body"))
        return super().get_queryset(request).prefetch_related("endpoint", events)

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Delivery], search_term: str
    ) -> tuple[QuerySet[Delivery], bool]:
        """Search by ids, and by what events are about for those who may see that."""
        term = trim(search_term)
        is_id = parse_delivery_id(term) is not None or parse_id("whk", term) is not None
        if not term or is_id or not may_read_events(request):
            return super().get_search_results(request, queryset, search_term)
        events = find_events(Event.objects.using(self.alias(request)), term)
        keys = list(events.values_list("pk", flat=True))
        request.found_events = len(keys)  # type: ignore[attr-defined]
        return queryset.filter(event_id__in=keys), False

    def search(self, queryset: QuerySet[Delivery], term: str) -> QuerySet[Delivery]:
        """Return the delivery with an id, or those of a webhook or of an event."""
        if (pk := parse_delivery_id(term)) is not None:
            return queryset.filter(pk=pk)
        model: Any = Endpoint if parse_id("whk", term) is not None else Event
        # Looked up first: with a join, planners may choose another index.
        found = model.objects.using(conf.current().DATABASE).filter(public_id=term).first()
        return queryset.filter(**{model._meta.model_name: found}) if found else queryset.none()

    def get_ordering(self, request: HttpRequest) -> tuple[str, ...]:
        """Order as the index that finds them does: those of an endpoint by event, dead ones by their end.

        Django's choice of related rows knows no filters, so none says how it is ordered.
        """
        if request.resolver_match and request.resolver_match.url_name == "autocomplete":
            return ("-pk",)
        if parse_id("whk", trim(request.GET.get("q", ""))) is not None:
            return ("-event_id", "-pk")
        return ("-finished_at", "-pk") if time_column(request) == "finished_at" else ("-pk",)

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        """Return the list, with what it shows of each delivery, and the webhook that it is about."""
        changelist: Any = super().get_changelist_instance(request)
        changelist.now = transactions.db_now(self.alias(request))
        changelist.rows = rows_of(request, changelist.result_list)
        found = getattr(request, "found_events", 0)
        if found >= OF_EACH:  # there may be more
            changelist.looked_through = found
        term = trim(changelist.query)
        if parse_id("whk", term) is not None and request.user.has_perm("webhooks_app.view_endpoint"):
            changelist.about = Endpoint.objects.using(self.alias(request)).filter(public_id=term).first()
            name_owners([changelist.about] if changelist.about else [])
        return changelist

    @admin.display(description="event")
    def event_link(self, delivery: Delivery) -> str:
        """Return a link to the event."""
        return display.link(self.admin_site, "event", delivery.event_id, str(delivery.event))

    @admin.display(description="evidence")
    def attempts_link(self, delivery: Delivery) -> str:
        """Return a link to the attempts."""
        return display.search_link(
            self.admin_site, "attempt", delivery.public_id, "attempts of this delivery"
        )

    # --- actions

    def get_urls(self) -> list[URLPattern]:
        """Add the page of the bulk retry."""
        view = self.admin_site.admin_view(self.retry_view)
        return [path("retry/", view, name="webhooks_app_delivery_retry"), *super().get_urls()]

    def retry_view(self, request: HttpRequest) -> HttpResponse:
        """Ask for a bulk retry, which begins with the filters of the list."""
        if not self.has_manage_permission(request):
            raise PermissionDenied
        return action_page(self, request, RETRY, initial=_retry_filters(request))

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> HttpResponse:
        """Show the list, with a link to the bulk retry."""
        more = {"may_retry": self.has_manage_permission(request), **(extra_context or {})}
        return super().changelist_view(request, more)

    @admin.action(description="Replay: all tries again", permissions=["manage"])
    def send_again(self, request: HttpRequest, queryset: QuerySet[Delivery]) -> None:
        """Queue the events of the selected deliveries again, with the same ids and bodies."""
        rows = sorted(selected(request, queryset, MAX_REPLAYED), key=lambda row: row.endpoint_id)
        kept = [row for row in rows if hasattr(row, "endpoint") and hasattr(row, "event")]
        for endpoint, group in groupby(kept, key=lambda row: row.endpoint):
            event_ids = [row.event.public_id for row in group]
            try:
                done = replay(staff_actor(request), endpoint, event_ids=event_ids)
            except ActionError as error:
                messages.error(request, f"{texts.called(endpoint)}: {error.told}")
            else:
                skipped = "".join(f" {each.event_id} was skipped: {each.reason}." for each in done.skipped)
                messages.success(request, f"{texts.called(endpoint)}: {done.queued} queued.{skipped}")

    def has_resend_permission(self, request: HttpRequest) -> bool:
        """Allow it to those who may see what is sent and what comes back."""
        return not missing(staff_actor(request), RESEND)

    @admin.action(description="Resend: once, now", permissions=["resend"])
    def send_once(self, request: HttpRequest, queryset: QuerySet[Delivery]) -> None:
        """Make one attempt for each of a few deliveries; their schedules do not change."""
        rows = selected(request, queryset, MAX_RESENT)
        run_for_each(request, rows, resend)

    @admin.action(description="Cancel", permissions=["manage"])
    def cancel_selected(self, request: HttpRequest, queryset: QuerySet[Delivery]) -> None:
        """Cancel the selected deliveries that are open."""
        run_for_each(request, selected(request, queryset, MAX_REPLAYED), cancel)


def _retry_filters(request: HttpRequest) -> dict[str, Any]:
    """Return the list's filters for a RetryForm; warn of those that it lacks, lest too much be retried."""
    if request.method == "POST":
        return {}
    query, state = trim(request.GET.get("q", "")), request.GET.get("state", "")
    initial: dict[str, Any] = {}
    if (error := request.GET.get("last_error")) in ERRORS:
        initial["error"] = error
    if parse_id("whk", query) is not None:
        initial["webhook_id"] = query
    elif query:
        messages.warning(request, "A search for one delivery or event does not apply here. Choose again.")
    statuses = {"retrying": "failed", "cancelled": "cancelled"}
    if state in statuses:
        initial["status"] = statuses[state]
    elif state == "delivered":
        messages.warning(request, "Successful deliveries cannot be retried. Replay them from the list.")
    elif state in {"held", "waiting"}:
        messages.warning(request, "What waits leaves by itself. Choose again.")
    if request.GET.get("period"):
        messages.warning(request, "The period of the list does not apply here. Choose again.")
    return initial
