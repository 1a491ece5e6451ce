"""List the pages of the portal, and read their text."""

import re
from collections.abc import Callable
from typing import Any

from django.test import Client
from django.utils import timezone

from tests.support.api import rows
from tests.support.pages.rows import OPERATOR
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.portal.urls import urlpatterns

Enter = Callable[[str], Client]
ROOT = "/portal/"


def text_of(response: Any) -> str:
    """Return the visible text of a page."""
    page = re.sub(r"(?s)<(script|style|svg).*?</\1>|<[^>]+>", " ", response.content.decode())
    return re.sub(r"\s+", " ", page)


def paths(endpoint: Endpoint) -> dict[str, str]:
    """Return the path of every portal page for an endpoint, keyed by URL name."""
    ids = {
        "delivery": rows.delivery(endpoint).public_id,
        "resend": rows.delivery(endpoint).public_id,
        "tested": rows.attempt(endpoint).public_id,
        "recovery": rows.job(endpoint).public_id,
        "backfill_progress": rows.job(endpoint, kind="backfill", state="succeeded").public_id,
    }
    results = {}
    others = ("enter", "export", "consumer")  # Not pages, or only for pull endpoints.
    for pattern in (route for route in urlpatterns if route.name not in others):
        path = str(pattern.pattern).replace("<str:id>", ids.get(pattern.name or "", endpoint.public_id))
        results[pattern.name or ""] = ROOT + path.replace("<slug:verb>", "test")
    return results


def all_states(*, is_moved: bool = False) -> tuple[Endpoint, Endpoint, Endpoint]:
    """Create a failing, a paused and a disabled endpoint, each with one failed delivery."""
    failing, paused, off = (rows.endpoint(tenant_id="acme", description="yours") for _ in range(3))
    for endpoint in (failing, paused, off):
        if is_moved:
            update_endpoint(OPERATOR, endpoint, {"url": "https://moved.hooks.test/"})
        lost = rows.delivery(endpoint)
        rows.attempt(endpoint, lost, error="status_5xx", http_status=500, status="failed")
        Delivery.objects.filter(pk=lost.pk).update(
            state="exhausted", last_error="status_5xx", finished_at=timezone.now()
        )
    now, states = timezone.now(), EndpointState.objects
    states.filter(pk=failing.pk).update(
        consecutive_failures=3, first_failure_at=now, last_failure_at=now, last_error="status_5xx"
    )
    states.filter(pk=paused.pk).update(paused_at=now)
    states.filter(pk=off.pk).update(enabled=False, disabled_reason="gone", disabled_at=now)
    return failing, paused, off
