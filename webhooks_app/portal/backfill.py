"""Views that start and follow a backfill, which sends a customer's existing data to one endpoint."""

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect

from ..actions.access.actor import WEBHOOKS_REPLAY, Actor, require
from ..actions.jobs.job import cancel_job
from ..conf.routing import reverse_url
from ..exceptions import ActionError
from ..models import Job
from ..pages.live import live_view
from .page import customer_view, render
lazy from ..actions.access.visible import get_endpoint, get_job, not_found
lazy from ..actions.jobs.backfill import add_counts, count_backfill, find_running_backfill, start_backfill
lazy from ..pages import texts
lazy from ..pages.jobs import build_progress_context
lazy from .errors import ERROR_MESSAGES, describe_error
lazy from .idempotency import submit_once


@customer_view
def backfill_endpoint(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Show the number of objects of each type, and start a backfill of the selected types."""
    require(actor, WEBHOOKS_REPLAY)
    endpoint = get_endpoint(actor, id)
    if request.method != "POST" and (running := find_running_backfill(endpoint)):
        return _redirect_to_progress(request, running)
    counts: dict[str, int] = {}
    selected = request.POST.getlist("events")
    error = ""
    try:
        counts = count_backfill(actor, endpoint)
        if request.method == "POST":
            with submit_once(request, actor):
                job = start_backfill(actor, endpoint, selected)
            return _redirect_to_progress(request, job)
    except ActionError as caught:
        error = " ".join(describe_error(caught))
    return render(
        request,
        "backfill",
        endpoint=endpoint,
        name=texts.get_endpoint_names(endpoint).label,
        types=[(name, count, request.method != "POST" or name in selected) for name, count in counts.items()],
        total=add_counts(counts),
        error=error,
    )


@live_view
@customer_view
def progress(request: HttpRequest, actor: Actor, id: str) -> HttpResponse:
    """Show the progress of a backfill. A POST request cancels it."""
    job = get_job(actor, id)
    if job.kind != Job.Kind.BACKFILL:
        raise not_found("job_not_found")
    if request.method == "POST":
        cancel_job(actor, job)
        return _redirect_to_progress(request, job)
    name = texts.get_endpoint_names(job.endpoint).label if job.endpoint else ""
    cause, _ = ERROR_MESSAGES.get(job.error, ERROR_MESSAGES["unavailable"]) if job.error else ("", "")
    context = build_progress_context(request, job)
    return render(request, "backfill_progress", job=job, name=name, cause=cause, **context)


def _redirect_to_progress(request: HttpRequest, job: Job) -> HttpResponse:
    return redirect(reverse_url("webhooks_portal:backfill_progress", [job.public_id], request=request))
