"""Test data: tenants with failing, recovered, paused and healthy endpoints."""

from datetime import timedelta
from typing import Any

from django.db import transaction
from django.utils import timezone

from tests.support.net.receiver import Receiver, Reply
from webhooks_app import conf, emit
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.models import Endpoint, Statistic
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

OPERATOR = operator("command", "tests")
BROKEN = Reply(500, headers={"Content-Type": "application/json"}, body=b'{"error": "database is locked"}')
HEALTHY = Reply(200, body=b"ok")


class Scene:
    """Creates endpoints on a local receiver and delivers events to them."""

    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver

    def webhook(self, tenant: str, description: str) -> Endpoint:
        """Register an endpoint without retries, so that the first failure is permanent."""
        return register_endpoint(
            OPERATOR,
            {
                "url": self.receiver.url(tenant),
                "events": ["order.*"],
                "tenant_id": tenant,
                "description": description,
                "policy_overrides": {"waits": []},
            },
        ).endpoint

    def set_response(self, tenant: str, reply: Reply) -> None:
        """Set the response of a tenant's server."""
        self.receiver.on(tenant, reply)

    def orders(self, tenant: str, *numbers: int, **fields: Any) -> None:
        """Emit an `order.paid` event for each number and deliver it."""
        for number in numbers:
            with transaction.atomic():
                values = {"subject": f"order {number}", "data": {"order": number, "total": "129.90"}}
                emit("order.paid", tenant=tenant, **{**values, **fields})
        self.work()

    def work(self) -> None:
        """Run the periodic sweep, pending jobs and due deliveries."""
        run_sweep(conf.current().DATABASE)
        inline.run_jobs()
        inline.run()


def usual_day(scene: Scene) -> None:
    """Create four tenants: acme is failing, elm has missed events, birch is healthy and cedar is paused."""
    scene.webhook("acme", "Order sync")
    scene.webhook("elm", "Orders")
    birch = scene.webhook("birch", "Warehouse")
    cedar = scene.webhook("cedar", "Invoices")
    scene.orders("acme", *range(4601, 4611))
    scene.orders("birch", *range(101, 121))
    scene.set_response("acme", BROKEN)
    scene.set_response("elm", BROKEN)
    scene.orders("acme", *range(4711, 4717))
    scene.orders("elm", 11, 12, 13)
    scene.set_response("elm", HEALTHY)
    scene.orders("elm", 14)
    pause(OPERATOR, cedar)
    scene.orders("cedar", 31, 32)
    _add_past_statistics(birch)


def _add_past_statistics(endpoint: Endpoint) -> None:
    """Add statistics for the previous 23 hours to fill the charts."""
    hour = timezone.now().replace(minute=0, second=0, microsecond=0)
    common = {
        "event_type": "order.paid",
        "outcome": "delivered",
        "error": "",
        "http_status": 200,
        "latency": 9,
    }
    Statistic.objects.bulk_create(
        Statistic(endpoint_id=key, at=hour - timedelta(hours=back), count=40 + 9 * (back % 12), **common)
        for key in (endpoint.pk, Statistic.ALL_ENDPOINTS)
        for back in range(1, 24)
    )
