from django.db import transaction

from webhooks_app import emit

from .models import Order


def pay(item, charge):
    with transaction.atomic():
        Order.objects.create(item=item)
        emit("order.paid", {"item": item}, tenant="acme")
        charge()
