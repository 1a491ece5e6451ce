"""Jobs: recovery in the background, and its progress."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse

from ..actions.jobs.job import cancel_job
from ..models import Job
from ..ops.recovered import recovered
from ..pages import texts
from ..tenancy import name_owners
from .base import EvidenceAdmin, named_endpoint, recent_filter, run_for_each, selected

MAX_CANCELLED = 100


class JobAdmin(EvidenceAdmin):
    """One piece of background work."""

    is_rare = True
    change_form_template = "admin/webhooks_app/job_change_form.html"
    list_display = (
        "public_id",
        "kind",
        "state",
        "total",
        "done",
        "skipped",
        "created_at",
        "endpoint_link",
    )
    list_filter = (recent_filter("state", Job.State.choices), recent_filter("kind", Job.Kind.choices))
    search_help_text = "Id of a job."
    actions = ("cancel_selected",)
    fields = (
        ("public_id", "kind", "state"),
        "endpoint_link",
        ("tenant_id", "partner_id", "environment"),
        "params",
        ("total", "done", "skipped"),
        "error",
        ("actor_kind", "actor_id", "request_id"),
        ("created_at", "started_at", "claimed_until"),
        ("cancel_requested_at", "finished_at"),
    )

    # An erasure's say whose events it removes.
    payload_fields = ("params",)

    def get_queryset(self, request: HttpRequest) -> QuerySet[Job]:
        """Return the rows with their endpoints."""
        return super().get_queryset(request).prefetch_related("endpoint")

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> HttpResponse:
        """Name what it does and for whom, and add what became of the events of a recovery."""
        job = context["original"]
        context |= {"title": job.get_kind_display(), "subtitle": None}
        if endpoint := named_endpoint(request, job):
            name_owners([endpoint])
            context["subtitle"] = texts.called(endpoint)
        context["recovered"] = recovered(self.alias(request), job)
        return super().render_change_form(request, context, *args, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Return its columns, folded."""
        return [("Details", {"fields": self.get_fields(request, obj), "classes": ["collapse"]})]

    @admin.action(description="Cancel", permissions=["manage"])
    def cancel_selected(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Cancel the selected jobs."""
        run_for_each(request, selected(request, queryset, MAX_CANCELLED), cancel_job)
