"""Handle Stripe's payment webhooks, which arrive at webhooks/in/stripe/."""

from project.shop.models import Order
from project.shop.services import pay_order
from webhooks_app.inbound import InboundWebhook, webhook_handler


@webhook_handler("stripe", "payment_intent.succeeded")
def record_payment(webhook: InboundWebhook) -> None:
    """Mark the order as paid. Stripe can report several payments for one order."""
    number = webhook.data["data"]["object"]["metadata"]["order"]
    order = Order.objects.get(pk=number)
    if order.status != Order.Status.PAID:
        pay_order(order)
