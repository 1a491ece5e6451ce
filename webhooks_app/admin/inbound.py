"""Admin for inbound webhooks from providers such as Stripe."""

from typing import Any

from django.contrib import admin
from django.db.models import Q, QuerySet
from django.http import HttpRequest

from .. import conf
from ..actions.access.actor import APP_LABEL, CHANGE_INBOUND
from ..inbound.actions import erase_body, process_again
from ..inbound.handlers import get_handled_providers
from ..models import InboundEvent
from ..pages import texts
from . import display
from .base import (
    MAX_SCANNED_ROWS,
    ReadOnlyAdmin,
    RecentFilter,
    get_selected_rows,
    make_recent_filter,
    run_for_each,
)
from .columns import text_column, time_column
from .customer_names import find_customers
from .event_search import filter_by_scope

MAX_SELECTED = 1_000


class ProviderFilter(RecentFilter):
    """Filters by provider. It offers the providers that have a secret or a handler."""

    title = f"provider (newest {MAX_SCANNED_ROWS:,})"
    parameter_name = "provider"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        """Return the providers."""
        secrets = conf.current().INBOUND_SECRETS
        # If the setting is a string, it is the path of a function, so its providers are unknown.
        configured_providers = (
            () if isinstance(secrets, str) else (name.partition("/")[0] for name in secrets)
        )
        return [(name, name) for name in sorted({*configured_providers, *get_handled_providers()})]


class InboundEventAdmin(ReadOnlyAdmin):
    """Shows inbound events and their processing state."""

    list_display = (
        "event_id_display",
        "type",
        "provider",
        "customer",
        "state",
        "attempts",
        "duplicates",
        "received",
        "next_attempt",
        "error",
    )
    list_filter = (make_recent_filter("state", InboundEvent.State.choices), ProviderFilter)
    search_help_text = "Search by the provider's event ID, by customer name or by tenant:ID."
    actions = ("process_selected", "erase_selected")
    fields = (
        "event_id_display",
        "type",
        "provider",
        "customer",
        "state",
        "error",
        "attempts",
        "duplicates",
        "received",
        "next_attempt",
        "finished",
        "headers_display",
        "body_display",
    )
    payload_fields = ("headers_display", "body_display")

    duplicates = text_column("repeats", "duplicates")
    received = time_column("received_at", "received")
    next_attempt = time_column("next_at", "next attempt")

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Hide the model from menus unless INBOUND_SECRETS is set."""
        return super().get_model_perms(request) if conf.current().INBOUND_SECRETS else {}

    def has_manage_permission(self, request: HttpRequest) -> bool:
        """Return whether the user can change inbound events."""
        return request.user.has_perm(f"{APP_LABEL}.{CHANGE_INBOUND}")

    def get_queryset(self, request: HttpRequest) -> QuerySet[InboundEvent]:
        """Defer the body and headers, which only the detail page needs."""
        return super().get_queryset(request).defer("body", "headers")

    def search(self, queryset: QuerySet[InboundEvent], term: str) -> QuerySet[InboundEvent]:
        """Search by the provider's event ID, by customer name or by `tenant:ID`."""
        if (matches := filter_by_scope(queryset, term, "tenant")) is not None:
            return matches.exclude(tenant_id="")
        return queryset.filter(Q(event_id=term) | Q(tenant_id__in=find_customers(term)))

    @admin.display(description="headers")
    def headers_display(self, event: InboundEvent) -> str:
        """Return the stored headers."""
        return texts.render_json(event.headers)

    @admin.display(description="body")
    def body_display(self, event: InboundEvent) -> str:
        """Return the body, or a placeholder if it was erased."""
        return display.render_exact_body(event.body)

    @admin.action(description="Process again", permissions=["manage"])
    def process_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Queue the selected events to be processed again."""
        run_for_each(request, get_selected_rows(request, queryset, MAX_SELECTED), process_again)

    @admin.action(description="Erase the body", permissions=["manage"])
    def erase_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Erase the payloads of the selected events."""
        run_for_each(request, get_selected_rows(request, queryset, MAX_SELECTED), erase_body)
