"""The shop's business logic. Each change is committed in the same transaction as its event."""

from decimal import Decimal

from django.db import transaction

from project.shop.models import Customer, Order
from webhooks_app import emit


class OutOfStock(Exception):
    """The order cannot be fulfilled."""


@transaction.atomic
def place_order(customer: Customer, item: str, total: Decimal, *, in_stock: bool = True) -> Order:
    """Create an order and emit `order.placed`.

    Raises:
        OutOfStock: The item is unavailable. Both the order and the event are rolled back.
    """
    order = Order.objects.create(customer=customer, item=item, total=total)
    emit(
        "order.placed",
        serialize_order(order),
        tenant=customer.pk,
        owner=("order", str(order.pk)),
        subject=order.pk,
    )
    if not in_stock:
        raise OutOfStock(item)
    return order


@transaction.atomic
def pay_order(order: Order) -> None:
    """Mark an order as paid and emit `order.paid`."""
    order.status = Order.Status.PAID
    order.save(update_fields=["status"])
    emit(
        "order.paid",
        serialize_order(order),
        tenant=order.customer_id,
        owner=("order", str(order.pk)),
        subject=order.pk,
    )


def serialize_order(order: Order) -> dict[str, object]:
    """Return the payload of an order event."""
    return {"order": order.pk, "item": order.item, "total": order.total, "status": order.status}
