"""Topics that events are read from: who reads each, how much waits, and what was refused."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.html import format_html

from .. import conf
from ..actions.access.actor import APP
from ..models import RefusedRecord, TopicSubscription
from ..pages import texts
from ..topics.subscriptions import delete_subscription, pause, resume
from . import display
from .base import EvidenceAdmin, run_for_each, selected

MAX_SELECTED = 100


class TopicsAdmin(EvidenceAdmin):
    """What both tables have in common: they are for those who may view webhooks."""

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Return what the person may do; nothing for menus where no topics are read."""
        return super().get_model_perms(request) if conf.current().TOPIC_SOURCES else {}

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Allow it to those who may view endpoints."""
        return any(request.user.has_perm(f"{APP}.{verb}_endpoint") for verb in ("view", "change"))


class TopicSubscriptionAdmin(TopicsAdmin):
    """One topic."""

    list_display = ("public_id", "url", "enabled", "error", "lag", "owner", "last_event_at", "refused")
    search_help_text = "Id of a subscription."
    actions = ("pause_selected", "resume_selected", "delete_chosen")
    fields = (
        ("public_id", "url"),
        ("enabled", "error"),
        ("owner", "next_at", "lag"),
        ("events", "repeats", "refused_link", "last_event_at"),
        ("start", "event_type", "environment"),
        ("tenant_id", "tenant_attribute"),
        "positions",
        ("created_at", "updated_at"),
    )

    @admin.display(description="refused")
    def refused_link(self, subscription: TopicSubscription) -> str:
        """Return how many records were refused, with a link to those that are kept."""
        place = display.admin_url(self.admin_site, "refusedrecord_changelist")
        return format_html('<a href="{}?q={}">{}</a>', place, subscription.public_id, subscription.refused)

    @admin.action(description="Pause", permissions=["manage"])
    def pause_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Read no more of the selected topics for now."""
        run_for_each(request, selected(request, queryset, MAX_SELECTED), pause)

    @admin.action(description="Resume", permissions=["manage"])
    def resume_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Read the selected topics on."""
        run_for_each(request, selected(request, queryset, MAX_SELECTED), resume)

    @admin.action(description="Delete", permissions=["manage"])
    def delete_chosen(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Delete the selected subscriptions; the topics stay."""
        run_for_each(request, selected(request, queryset, MAX_SELECTED), delete_subscription)


class RefusedRecordAdmin(TopicsAdmin):
    """One record that could not become an event."""

    is_rare = True
    list_display = ("record_id", "subscription", "reason", "size", "refused_at")
    search_help_text = "Id of a subscription."
    fields = ("subscription", "record_id", "reason", ("size", "refused_at"), "body_shown")
    payload_fields = ("body_shown",)

    def get_queryset(self, request: HttpRequest) -> QuerySet[RefusedRecord]:
        """Return the rows with their subscriptions, without their bodies, which only a row's page reads."""
        return super().get_queryset(request).select_related("subscription").defer("body")

    def search(self, queryset: QuerySet[RefusedRecord], term: str) -> QuerySet[RefusedRecord]:
        """Return the records of a subscription."""
        return queryset.filter(subscription__public_id=term)

    @admin.display(description="body")
    def body_shown(self, record: RefusedRecord) -> str:
        """Return the body, or its beginning."""
        return texts.pretty(record.body)
