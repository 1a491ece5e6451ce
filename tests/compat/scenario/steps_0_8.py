"""Steps that use the features that 0.8.0 added."""

from datetime import timedelta

from django.db import transaction
from django.utils import timezone

import webhooks_app
from tests.compat.client import Api, create_key

from .project import outcome


def outcomes_in_the_rest_api(project):
    project.create("acme")
    project.create("refunds", tenant_id="acme", events=["order.refunded"])
    project.create("globex")
    path = f"events/{project.emit('acme').id}/outcomes"
    project.create("late", tenant_id="acme")
    return {
        "listed": project.call("GET", path),
        "another tenant": project.call("GET", path, api=Api(create_key("tenant:globex")))["status"],
    }


def outcomes_in_python(project):
    def describe(event_id, **options):
        rows = webhooks_app.list_outcomes(event_id, **options).rows
        return [str(row.reason or row.delivery.state) for row in rows]

    project.create("acme")
    project.create("platform", tenant_id=None, events=["order.refunded"])
    sent = project.emit("acme")
    project.emit("acme", event_id="reminder", deliver_at=timezone.now() + timedelta(days=1))
    with transaction.atomic():
        webhooks_app.cancel_event("reminder", tenant="acme")
    first_page = webhooks_app.list_outcomes(sent.id, limit=1)
    return {
        "all endpoints": describe(sent.id),
        "the tenant's endpoints": describe(sent.id, tenant="acme"),
        "second page": describe(sent.id, cursor=first_page.cursor),
        "canceled": describe("reminder", tenant="acme"),
        "another tenant": outcome(describe, sent.id, tenant="globex"),
    }


def header_of_test_requests(project):
    endpoint = project.create("acme")
    project.emit("acme")
    project.api("POST", f"webhooks/{endpoint['id']}/test", {})
    webhooks_app.endpoints.test(endpoint["id"], forged=True)
    custom_header = {"headers": {"webhook-test": "false"}}
    return {
        "values": [request["headers"].get("webhook-test") for request in project.requests("acme")],
        "as a custom header": project.call("PATCH", f"webhooks/{endpoint['id']}", custom_header),
    }
