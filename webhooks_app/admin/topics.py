"""Admin for topic subscriptions and their rejected records."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.html import format_html

from .. import conf
from ..actions.access.actor import APP_LABEL
from ..models import RefusedRecord, TopicSubscription
from ..pages import texts
from ..topics.subscriptions import delete_subscription, pause, resume
from . import display
from .base import ReadOnlyAdmin, get_selected_rows, run_for_each

MAX_SELECTED = 100


class TopicsAdmin(ReadOnlyAdmin):
    """Base admin for topic models, which use the endpoint permissions."""

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Hide the model from menus unless TOPIC_SOURCES is set."""
        return super().get_model_perms(request) if conf.current().TOPIC_SOURCES else {}

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Return whether the user can view or change endpoints."""
        return any(request.user.has_perm(f"{APP_LABEL}.{verb}_endpoint") for verb in ("view", "change"))


class TopicSubscriptionAdmin(TopicsAdmin):
    """Shows each subscription with its consumer and lag."""

    list_display = ("public_id", "url", "enabled", "error", "lag", "owner", "last_event_at", "refused")
    search_help_text = "Search by subscription ID."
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

    @admin.display(description="rejected")
    def refused_link(self, subscription: TopicSubscription) -> str:
        """Return the number of rejected records, linked to the stored ones."""
        url = display.admin_url(self.admin_site, "refusedrecord_changelist")
        return format_html('<a href="{}?q={}">{}</a>', url, subscription.public_id, subscription.refused)

    @admin.action(description="Pause", permissions=["manage"])
    def pause_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Pause the selected subscriptions."""
        run_for_each(request, get_selected_rows(request, queryset, MAX_SELECTED), pause)

    @admin.action(description="Resume", permissions=["manage"])
    def resume_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Resume the selected subscriptions."""
        run_for_each(request, get_selected_rows(request, queryset, MAX_SELECTED), resume)

    @admin.action(description="Delete", permissions=["manage"])
    def delete_chosen(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Delete the selected subscriptions. The topics on the broker are not affected."""
        run_for_each(request, get_selected_rows(request, queryset, MAX_SELECTED), delete_subscription)


class RefusedRecordAdmin(TopicsAdmin):
    """Shows records that could not be converted to events."""

    hide_from_menu = True
    list_display = ("record_id", "subscription", "reason", "size", "refused_at")
    search_help_text = "Search by subscription ID."
    fields = ("subscription", "record_id", "reason", ("size", "refused_at"), "body_display")
    payload_fields = ("body_display",)

    def get_queryset(self, request: HttpRequest) -> QuerySet[RefusedRecord]:
        """Return records with their subscriptions, deferring the body."""
        return super().get_queryset(request).select_related("subscription").defer("body")

    def search(self, queryset: QuerySet[RefusedRecord], term: str) -> QuerySet[RefusedRecord]:
        """Return the records of a subscription."""
        return queryset.filter(subscription__public_id=term)

    @admin.display(description="body")
    def body_display(self, record: RefusedRecord) -> str:
        """Return the stored body, which may be truncated."""
        return texts.render_body(record.body)
