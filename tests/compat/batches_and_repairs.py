"""The data that 0.6.0 added: batches, repair jobs, advanced sequences, link users and OAuth resources.

`fill_database()` and `fill_outbox()` run on the release, and `resume()` runs after the upgrade.
"""

import io
import os
from datetime import timedelta
from typing import Any

from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

import webhooks_app

from .client import Api
from .waiting_work import emit

ENDPOINTS = {
    "batched": {"batch": {"max_events": 4}, "ordering": "fifo"},
    "withdrawn": {},
    "withdrawing": {},
    "repaired": {"policy_overrides": {"waits": []}},
}


def create_oauth_endpoint(project: Any) -> str:
    oauth = {
        "token_url": f"http://hooks.customer.com:{os.environ['COMPAT_PORT']}/token",
        "client_id": "shop",
        "client_secret": "a secret for tests only",
        "resource": "urn:orders",
    }
    return project.create("oauth", {"authentication": {"oauth": oauth}})["id"]


def fill_database(project: Any, receiver: Any) -> dict[str, Any]:
    """Store a delivered batch, a halved batch and two jobs, and return what the project needs to continue."""
    from webhooks_app.actions.jobs.recover_all import start_recovery
    from webhooks_app.actions.python_caller import SYSTEM_ACTOR

    since = timezone.now()
    for name, options in ENDPOINTS.items():
        project.create(name, options)
    call_command("webhooks_advance_sequences", stdout=io.StringIO())
    webhooks_app.create_portal_link("batched", user="ann")
    for number in range(4):
        emit("batched", f"delivered-{number}")
    project.deliver()
    [(headers, _)] = receiver.requests_by_name["batched"]

    receiver.status = 500
    for number in range(4):
        emit("batched", f"halved-{number}")
    for tenant in ("withdrawn", "withdrawing", "repaired"):
        emit(tenant, "failed")
    project.deliver()
    assert webhooks_app.withdraw_events("order.paid", since=since, tenant="withdrawn").events == 1
    # The public function would also finish the job.
    start_recovery(SYSTEM_ACTOR, since=since, enable=False, total=1)
    # Otherwise, the upgraded worker could send the event before it continues the withdrawal.
    [withdrawing] = project.api("GET", "webhooks?tenant_id=withdrawing")["data"]
    project.api("POST", f"webhooks/{withdrawing['id']}/pause", {})
    return {"batch_id": headers["webhook-id"], "oauth_id": create_oauth_endpoint(project)}


def fill_outbox() -> None:
    """Store the work that no worker has seen."""
    from webhooks_app.actions.jobs.withdraw import Selection, start_withdrawal
    from webhooks_app.actions.python_caller import SYSTEM_ACTOR

    for number in range(4):
        emit("batched", f"outbox-{number}")
    emit("withdrawing", "outbox")
    since = timezone.now() - timedelta(hours=1)
    start_withdrawal(SYSTEM_ACTOR, Selection(["order.paid"], since, None, "withdrawing"))


def resume(api: Api, repairs: dict[str, Any]) -> dict[str, Any]:
    with transaction.atomic():
        first = webhooks_app.emit("order.paid", {}, tenant="newcomer", owner=("order", "1"))
    batch = api("GET", f"deliveries?q={repairs['batch_id']}")["data"]
    return {
        "first sequence": first.sequence,
        "batch": sorted(delivery["event_id"] for delivery in batch),
        "revoked links": webhooks_app.revoke_portal_links(user="ann"),
        "resource": api("GET", f"webhooks/{repairs['oauth_id']}")["authentication"]["oauth"]["resource"],
    }
