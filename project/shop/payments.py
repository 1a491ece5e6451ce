"""What the payment provider tells the shop: a paid order. Its webhooks come in at webhooks/in/stripe/."""

from project.shop.models import Order
from project.shop.services import pay_order
from webhooks_app.inbound import InboundWebhook, webhook_handler


@webhook_handler("stripe", "payment_intent.succeeded")
def note_payment(webhook: InboundWebhook) -> None:
    """Mark the order as paid; once, however often this is called."""
    number = webhook.data["data"]["object"]["metadata"]["order"]
    order = Order.objects.get(pk=number)
    if order.status != Order.Status.PAID:
        pay_order(order)
