"""Audit entries: who did what."""

from typing import Any

from django.contrib import admin
from django.contrib.auth import get_user_model
from django.db.models import QuerySet
from django.http import HttpRequest

from ..core.ids import parse_id
from ..core.trimming import trim
from ..core.untrusted import printable
from ..models import AuditEntry, Endpoint
from ..pages import texts
from .base import EvidenceAdmin

TENANT = "tenant:"
STAFF = "staff"
TARGETS = {"whk": "webhook", "key": "api_key"}


class AuditEntryAdmin(EvidenceAdmin):
    """One action."""

    is_rare = True
    list_display = ("created_at", "what", "target_id", "tenant_id", "partner_id", "who")
    change_list_template = "admin/webhooks_app/audit_change_list.html"
    search_help_text = "Id of an entry, webhook or API key, or tenant:ID."
    fields = (
        ("public_id", "created_at", "action"),
        ("actor_kind", "actor_id", "request_id"),
        ("target_type", "target_id"),
        ("tenant_id", "partner_id"),
        "details_shown",
    )

    def search(self, queryset: QuerySet[AuditEntry], term: str) -> QuerySet[AuditEntry]:
        """Return the entry with an id, or those about a tenant, endpoint or API key."""
        if term.startswith(TENANT):
            return queryset.filter(tenant_id=term.removeprefix(TENANT))
        for prefix, target_type in TARGETS.items():
            if parse_id(prefix, term) is not None:
                return queryset.filter(target_type=target_type, target_id=term)
        return queryset.filter(public_id=term)

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        """Return the list, with the names of staff, and the webhook that it is about."""
        changelist: Any = super().get_changelist_instance(request)
        ids = {row.actor_id for row in changelist.result_list if row.actor_kind == STAFF}
        users = get_user_model()._default_manager.in_bulk([each for each in ids if each.isdecimal()])
        names = {str(key): str(user) for key, user in users.items()}
        for row in changelist.result_list:
            row.name = names.get(row.actor_id) if row.actor_kind == STAFF else None
        term = trim(changelist.query)
        if parse_id("whk", term) is not None and request.user.has_perm("webhooks_app.view_endpoint"):
            endpoints = Endpoint.objects.using(self.alias(request)).select_related("state")
            changelist.about = endpoints.filter(public_id=term).first()
        return changelist

    @admin.display(description="action")
    def what(self, entry: AuditEntry) -> str:
        """Return what was done, in words."""
        return entry.action.replace(".", " ").replace("_", " ").capitalize()

    @admin.display(description="by")
    def who(self, entry: AuditEntry) -> str:
        """Return who did it: a member of staff by name."""
        return printable(getattr(entry, "name", None) or f"{entry.actor_kind} {entry.actor_id}")

    @admin.display(description="details")
    def details_shown(self, entry: AuditEntry) -> str:
        """Return the details as JSON."""
        return texts.pre_json(entry.details)
