"""Webhooks that providers such as Stripe sent to us."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from .. import conf
from ..actions.access.actor import APP, CHANGE_INBOUND
from ..inbound.actions import erase_body, process_again
from ..inbound.handlers import handled_providers
from ..models import InboundEvent
from ..pages import texts
from .base import RECENT, EvidenceAdmin, RecentFilter, recent_filter, run_for_each, selected

MAX_SELECTED = 1_000


class ProviderFilter(RecentFilter):
    """Filters by one of the providers whose webhooks are expected or handled."""

    title = f"provider (newest {RECENT:,})"
    parameter_name = "provider"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        """Return the providers."""
        settings = conf.current().INBOUND_SECRETS
        expected = () if isinstance(settings, str) else (name.partition("/")[0] for name in settings)
        return [(name, name) for name in sorted({*expected, *handled_providers()})]


class InboundEventAdmin(EvidenceAdmin):
    """One event of a provider, and how far its handlers are."""

    list_display = (
        "event_id",
        "type",
        "provider",
        "tenant_id",
        "state",
        "attempts",
        "repeats",
        "received_at",
        "next_at",
        "error",
    )
    list_filter = (recent_filter("state", InboundEvent.State.choices), ProviderFilter)
    search_help_text = "The provider's id of an event, or tenant:ID."
    actions = ("process_selected", "erase_selected")
    fields = (
        ("event_id", "type"),
        ("provider", "tenant_id"),
        ("state", "attempts", "repeats"),
        ("received_at", "next_at", "finished_at"),
        "error",
        "headers_shown",
        "body_shown",
    )
    payload_fields = ("headers_shown", "body_shown")

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Return what the person may do; nothing for menus where no provider is expected."""
        return super().get_model_perms(request) if conf.current().INBOUND_SECRETS else {}

    def has_manage_permission(self, request: HttpRequest) -> bool:
        """Allow it to those who may change inbound events."""
        return request.user.has_perm(f"{APP}.{CHANGE_INBOUND}")

    def get_queryset(self, request: HttpRequest) -> QuerySet[InboundEvent]:
        """Return the rows without their bodies, which only a row's page reads."""
        return super().get_queryset(request).defer("body", "headers")

    def search(self, queryset: QuerySet[InboundEvent], term: str) -> QuerySet[InboundEvent]:
        """Return the events with an id, or those of a tenant."""
        if term.startswith("tenant:"):
            return queryset.filter(tenant_id=term.removeprefix("tenant:")).exclude(tenant_id="")
        return queryset.filter(event_id=term)

    @admin.display(description="headers")
    def headers_shown(self, event: InboundEvent) -> str:
        """Return the headers that were kept."""
        return texts.pre_json(event.headers)

    @admin.display(description="body")
    def body_shown(self, event: InboundEvent) -> str:
        """Return the body, unless it is erased."""
        return texts.pretty(event.body)

    @admin.action(description="Process again", permissions=["manage"])
    def process_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Let the handlers have the selected events once more."""
        run_for_each(request, selected(request, queryset, MAX_SELECTED), process_again)

    @admin.action(description="Erase the body", permissions=["manage"])
    def erase_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Remove what the provider sent with the selected events."""
        run_for_each(request, selected(request, queryset, MAX_SELECTED), erase_body)
