"""What the operator finds: customers whose webhooks fail, work again, are paused, or are well."""

from datetime import timedelta
from typing import Any

from django.db import transaction
from django.utils import timezone

from tests.e2e.receiver import Receiver, Reply
from webhooks_app import conf, emit
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.models import Endpoint, Statistic
from webhooks_app.worker import inline
from webhooks_app.worker.tick import tick

OPERATOR = operator("command", "tests")
BROKEN = Reply(500, headers={"Content-Type": "application/json"}, body=b'{"error": "database is locked"}')
WELL = Reply(200, body=b"ok")


class Scene:
    """Customers, each with one webhook at a path of the receiver; `work` does what a worker would."""

    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver

    def webhook(self, tenant: str, description: str) -> Endpoint:
        """Register a webhook that tries each event once, so that a failure is final at once."""
        return register_endpoint(
            OPERATOR,
            url=self.receiver.url(tenant),
            events=["order.*"],
            tenant_id=tenant,
            description=description,
            policy_overrides={"waits": []},
        ).endpoint

    def answer(self, tenant: str, reply: Reply) -> None:
        """Let a customer's server answer so from now on."""
        self.receiver.on(tenant, reply)

    def orders(self, tenant: str, *numbers: int, **fields: Any) -> None:
        """Let a customer's orders be paid, and the worker send what is due."""
        for number in numbers:
            with transaction.atomic():
                values = {"subject": f"order {number}", "data": {"order": number, "total": "129.90"}}
                emit("order.paid", tenant=tenant, **{**values, **fields})
        self.work()

    def work(self) -> None:
        """Do all that there is to do."""
        tick(conf.current().DATABASE)
        inline.run_jobs()
        inline.run()


def usual_day(scene: Scene) -> None:
    """Set the scene: acme fails, elm works again and lacks events, birch is well, cedar is paused."""
    scene.webhook("acme", "Order sync")
    scene.webhook("elm", "Orders")
    birch = scene.webhook("birch", "Warehouse")
    cedar = scene.webhook("cedar", "Invoices")
    scene.orders("acme", *range(4601, 4611))
    scene.orders("birch", *range(101, 121))
    scene.answer("acme", BROKEN)
    scene.answer("elm", BROKEN)
    scene.orders("acme", *range(4711, 4717))
    scene.orders("elm", 11, 12, 13)
    scene.answer("elm", WELL)
    scene.orders("elm", 14)
    pause(OPERATOR, cedar)
    scene.orders("cedar", 31, 32)
    _the_day_before(birch)


def _the_day_before(endpoint: Endpoint) -> None:
    """Add the hours of the charts that no test can wait for."""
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
        for key in (endpoint.pk, Statistic.TOGETHER)
        for back in range(1, 24)
    )
