"""Endpoints: registered, changed and switched through `actions`, never by saving a row."""

from collections.abc import Callable, Iterator
from typing import Any

from django import forms
from django.contrib import admin, messages
from django.core.exceptions import PermissionDenied
from django.db.models import Case, Count, Q, QuerySet, When
from django.http import Http404, HttpRequest, HttpResponse
from django.urls import path
from django.urls.resolvers import URLPattern

from .. import conf
from ..actions.access.actor import Actor
from ..actions.deliveries.attempt import send_test
from ..actions.endpoints.advice import about_events
from ..actions.endpoints.lifecycle import delete_endpoint, disable, enable, pause, resume
from ..actions.endpoints.register import register_endpoint
from ..actions.endpoints.update import update_endpoint
from ..core.ids import parse_id
from ..db import transactions
from ..exceptions import ActionError
from ..models import Endpoint
from ..models.endpoint import FAILING
from ..ops.overview import needs_attention
from ..pages import texts
from ..pages.forms import refuse
from ..pages.webhook import rows_of
from ..tenancy import find_tenants, name_owners
from .base import COUNT_CAP, ConditionFilter, WebhooksAdmin, run_for_each, selected, staff_actor
from .endpoint_actions import ACTIONS, missed_page
from .endpoint_columns import HEALTH, READ_ONLY, WORK, EndpointColumns, attach_health
from .endpoint_forms import CONTENT, LIMITS, OWNER, TARGET, RegisterForm, UpdateForm
from .pages import action_page, change_form, keys_page, render

MAX_SWITCHED = 100
# Whose names fit what somebody searches for.
MOST_TENANTS = 50
# Each waits for its response.
MAX_TESTED = 5


_ALIVE = Q(deleted_at__isnull=True)
_ON = _ALIVE & Q(state__enabled=True, state__paused_at__isnull=True)


class SituationFilter(ConditionFilter):
    """Filters by how webhooks do; deleted ones are only listed on request."""

    title = "state"
    parameter_name = "state"
    template = "admin/webhooks_app/chips.html"
    otherwise = _ALIVE
    conditions = {
        "failing": _ON & FAILING,
        "working": _ON
        & ~FAILING
        & (Q(state__last_success_at__isnull=False) | Q(state__tested_at__isnull=False)),
        "paused": _ALIVE & Q(state__enabled=True, state__paused_at__isnull=False),
        "off": _ALIVE & Q(state__enabled=False),
        "deleted": Q(deleted_at__isnull=False),
    }

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """Apply the filter. The overview links to the additional value "attention"."""
        if self.value() == "attention":
            return queryset.filter(_ALIVE, needs_attention(queryset.db))
        return super().queryset(request, queryset)

    def choices(self, changelist: Any) -> Iterator[Any]:
        """Return the choices, each with how many of the webhooks searched for are like that.

        Deleted ones are counted apart: there may be very many, and few may be alive.
        """
        found = changelist.get_queryset(self.request, exclude_parameters=self.expected_parameters())
        conditions = {"all": _ALIVE, **self.conditions}
        gone = found.filter(conditions.pop("deleted")).order_by()[:COUNT_CAP].count()
        counts = {name: Count("pk", filter=condition) for name, condition in conditions.items()}
        numbers = {**found.filter(_ALIVE).order_by()[:COUNT_CAP].aggregate(**counts), "deleted": gone}
        for choice, (name, number) in zip(super().choices(changelist), numbers.items(), strict=True):
            counted = gone if name == "deleted" else numbers["all"]
            yield {**choice, "count": f"{number:,}{'+' if counted == COUNT_CAP else ''}"}
        if self.value() == "attention":
            yield {
                "selected": True,
                "query_string": changelist.get_query_string(),
                "display": "needs attention",
                "count": f"{changelist.result_count:,}",
            }


def _misspelt(endpoint: Endpoint) -> list[str]:
    """Doubt a tenant of whose id others differ by upper and lower case alone."""
    others = Endpoint.objects.using(conf.current().DATABASE).exclude(tenant_id=endpoint.tenant_id)
    near = (
        others.filter(tenant_id__iexact=endpoint.tenant_id or "").values_list("tenant_id", flat=True).first()
    )
    return [f'Other webhooks belong to "{near}". Upper and lower case count.'] if near else []


def switch(description: str, verb: Callable[[Actor, Endpoint], object]) -> Any:
    """Return an admin action that runs `verb` on the selected endpoints."""

    @admin.action(description=description, permissions=["change"])
    def run(page: Any, request: HttpRequest, queryset: QuerySet[Endpoint]) -> None:
        run_for_each(request, selected(request, queryset, MAX_SWITCHED), verb)

    return run


class EndpointAdmin(EndpointColumns, WebhooksAdmin):
    """Where consumers receive events."""

    list_filter = (SituationFilter,)
    list_per_page = 25
    search_help_text = "Customer, or part of the URL"
    actions = ("enable_selected", "disable_selected", "pause_selected", "resume_selected", "test_selected")
    change_list_template = "admin/webhooks_app/endpoint_change_list.html"
    change_form_template = "admin/webhooks_app/endpoint_change_form.html"

    def get_queryset(self, request: HttpRequest) -> QuerySet[Endpoint]:
        """Return endpoints with their states, including deleted ones, which evidence links to."""
        return super().get_queryset(request).select_related("state")

    def get_ordering(self, request: HttpRequest) -> tuple[Any, ...]:
        """Return those in trouble first, then the newest."""
        return (Case(When(SituationFilter.conditions["failing"], then=0), default=1), "-pk")

    def search(self, queryset: QuerySet[Endpoint], term: str) -> QuerySet[Endpoint]:
        """Return the endpoint with an id, or those of an owner or with a URL."""
        if parse_id("whk", term) is not None:
            return queryset.filter(public_id=term)
        owned = Q(tenant_id__in=[term, *find_tenants(queryset.db, term, MOST_TENANTS)]) | Q(partner_id=term)
        return queryset.filter(owned | Q(url__icontains=term) | Q(description__icontains=term))

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        """Return the list, with how the webhooks on the page do."""
        changelist: Any = super().get_changelist_instance(request)
        changelist.now = transactions.db_now(self.alias(request))
        changelist.rows = rows_of(changelist.result_list, changelist.now)
        return changelist

    def has_change_permission(self, request: HttpRequest, obj: Endpoint | None = None) -> bool:
        """Refuse to change a deleted endpoint."""
        return super().has_change_permission(request, obj) and not (obj and obj.deleted_at)

    def has_delete_permission(self, request: HttpRequest, obj: Endpoint | None = None) -> bool:
        """Refuse to delete an endpoint twice."""
        return super().has_delete_permission(request, obj) and not (obj and obj.deleted_at)

    # --- registering and changing

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> HttpResponse:
        """Register an endpoint and show its secret once."""
        if not self.has_add_permission(request):
            raise PermissionDenied
        form = RegisterForm(request.POST if request.method == "POST" else None)
        if not self.has_view_permission(request):  # who are your customers?
            form.fields["tenant_id"].widget = forms.TextInput()
        if form.is_valid():
            try:
                registered = register_endpoint(staff_actor(request), **form.values())
            except ActionError as error:
                refuse(form, error)
            else:
                endpoint = registered.endpoint
                self.log_addition(request, endpoint, [{"added": {}}])
                if registered.same_url:
                    same = ", ".join(registered.same_url)
                    messages.warning(request, f"Other webhooks of this owner have the same URL: {same}")
                for warning in (*registered.warnings, *_misspelt(endpoint)):
                    messages.warning(request, warning)
                return keys_page(self, request, endpoint, registered.keys)
        fieldsets = (
            (None, {"fields": (*OWNER, *TARGET)}),
            ("Payload and signature", {"fields": (*CONTENT, "signing")}),
            ("Retries and limits", {"fields": LIMITS}),
        )
        return change_form(self, request, form, fieldsets)

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> HttpResponse:
        """Show how an endpoint does, or its settings; update those that were changed."""
        endpoint = self._endpoint(request, object_id)
        editable = self.has_change_permission(request, endpoint)
        if not editable and (request.method == "POST" or not self.has_view_permission(request, endpoint)):
            raise PermissionDenied
        if request.method != "POST" and request.GET.get("tab") != "settings" and endpoint.deleted_at is None:
            return render(self, request, "webhook", endpoint, title="Webhook")
        form = UpdateForm(request.POST if request.method == "POST" else None, instance=endpoint)
        if form.is_valid():
            changes = form.changes()
            try:
                if changes:
                    update_endpoint(staff_actor(request), endpoint, changes)
                    for warning in about_events(changes["events"]) if "events" in changes else ():
                        messages.warning(request, warning)
                    self.log_change(request, endpoint, [{"changed": {"fields": sorted(changes)}}])
            except ActionError as error:
                refuse(form, error)
            else:
                messages.success(request, "The webhook was changed." if changes else "Nothing was changed.")
                return self.response_post_save_change(request, endpoint)
        attach_health([endpoint])
        facts = (
            ("public_id", "situation"),
            ("tenant_id", "environment"),
            ("partner_id", "chosen_by_partner"),
            ("created_at", "updated_at"),
            "links",
        )
        target = ("enabled", "url", "retarget_pending", *TARGET[1:]) if editable else TARGET
        content = (*CONTENT, "acknowledged_fields")
        shown = {} if editable else READ_ONLY
        fieldsets = (
            (None, {"fields": facts}),
            ("Events", {"fields": [shown.get(name, name) for name in target]}),
            ("Payload", {"fields": [shown.get(name, name) for name in content]}),
            ("Retries and limits", {"fields": LIMITS}),
            ("Health", {"fields": HEALTH}),
            ("Deliveries", {"fields": WORK}),
            ("Secrets", {"fields": ("secrets_shown",)}),
        )
        return change_form(self, request, form, fieldsets, editable=editable)

    def _endpoint(self, request: HttpRequest, object_id: str) -> Endpoint:
        found: Endpoint | None = self.get_object(request, object_id)
        if found is None:
            raise Http404("There is no such endpoint.")
        return found

    # --- deleting

    def get_deleted_objects(
        self, objs: Any, request: HttpRequest
    ) -> tuple[list[str], dict[str, int], set[str], list[str]]:
        """Return the endpoints alone: what belongs to them stays as evidence."""
        rows = list(objs)
        name_owners(rows)
        names = [f"{texts.called(each)} ({each})" for each in rows]
        return names, {str(self.opts.verbose_name_plural): len(names)}, set(), []

    def delete_model(self, request: HttpRequest, obj: Endpoint) -> None:
        """Delete one endpoint."""
        delete_endpoint(staff_actor(request), obj)

    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Endpoint]) -> None:
        """Delete the selected endpoints that are not deleted yet."""
        for endpoint in queryset.filter(deleted_at__isnull=True).order_by("pk"):
            delete_endpoint(staff_actor(request), endpoint)

    # --- actions

    def get_urls(self) -> list[URLPattern]:
        """Add the pages of ACTIONS and of missed events."""
        view = self.admin_site.admin_view
        own = [
            path("<int:object_id>/do/<slug:verb>/", view(self.verb_view), name="webhooks_app_endpoint_verb"),
            path("<int:object_id>/missed/", view(self.missed_view), name="webhooks_app_endpoint_missed"),
        ]
        return [*own, *super().get_urls()]

    def verb_view(self, request: HttpRequest, object_id: int, verb: str) -> HttpResponse:
        """Show or run one of ACTIONS."""
        endpoint = self._endpoint(request, str(object_id))
        if verb not in ACTIONS:
            raise Http404("There is no such page.")
        if not self.has_change_permission(request, endpoint):
            raise PermissionDenied
        # A link may say since when to recover, and nothing that destroys.
        initial = request.GET.dict() if verb == "recover" else {}
        return action_page(self, request, ACTIONS[verb], obj=endpoint, initial=initial)

    def missed_view(self, request: HttpRequest, object_id: int) -> HttpResponse:
        """List missed events."""
        endpoint = self._endpoint(request, str(object_id))
        if not self.has_view_permission(request, endpoint):
            raise PermissionDenied
        return missed_page(self, request, endpoint)

    enable_selected = switch("Enable", enable)
    disable_selected = switch("Disable", disable)
    pause_selected = switch("Pause", pause)
    resume_selected = switch("Resume", resume)

    @admin.action(description="Send a test", permissions=["change"])
    def test_selected(self, request: HttpRequest, queryset: QuerySet[Endpoint]) -> None:
        """Send a test to each of a few endpoints; the page waits for their responses."""
        rows = selected(request, queryset, MAX_TESTED)
        run_for_each(request, rows, send_test)
