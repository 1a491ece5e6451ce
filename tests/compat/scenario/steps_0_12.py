"""Steps that use the features that 0.12.0 added."""

from django.db import transaction

import webhooks_app


def one_event_for_each_transaction(project):
    from . import shop

    project.configure(DEFER_MODEL_EVENTS=True)
    shop.connect_orders(project, lambda order: {"lines": order.lines.count()}, related=["lines"])
    with transaction.atomic():
        order = shop.Order.objects.create()
        order.lines.create()
        order.save()
        webhooks_app.emit("order.paid", {}, tenant="acme")
    order.lines.create()
    return shop.list_events(project)


def fields_of_a_shared_row(project):
    from . import shop

    shop.connect_orders(
        project,
        lambda order: {"organization": order.customer.organization},
        related=["customer__organization"],
    )
    customer = shop.Customer.objects.create()
    shop.Order.objects.create(customer=customer)
    customer.save()
    customer.organization = "globex"
    customer.save()
    return shop.list_events(project)
