from contextlib import ExitStack, contextmanager
from importlib.util import find_spec

from django.apps import AppConfig
from django.conf import settings
from django.db import transaction


class ShopConfig(AppConfig):
    name = "shop"

    @contextmanager
    def select_orders(self, tenant_id):
        with ExitStack() as stack:
            if self.apps.is_installed("django_tenants"):
                from django_tenants.utils import schema_context

                stack.enter_context(schema_context(tenant_id))
            yield self.get_model("Order").objects.all()

    def ready(self):
        from webhooks_app import connect_model, emit, event_type
        from webhooks_app.inbound import webhook_handler

        schema = {"type": "object", "properties": {"item": {"type": "string"}}}
        event_type(
            "order.paid", example={"item": "tea"}, schema=schema if find_spec("jsonschema_rs") else None
        )
        connect_model(
            self.get_model("Order"),
            events={"created": "order.created"},
            serializer=lambda order: {"item": order.item},
            tenant=lambda order: "acme",
            backfill=self.select_orders,
        )

        @webhook_handler("github", "push")
        def forward(webhook):
            with transaction.atomic(using=settings.WEBHOOKS.get("DATABASE")):
                emit("order.imported", webhook.data, tenant="acme")
