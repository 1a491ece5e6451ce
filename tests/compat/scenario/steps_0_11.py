"""Steps that use the features that 0.11.0 added."""

from django.core.checks import run_checks
from django.db import transaction

import webhooks_app


def rate_of_one_host(project):
    project.configure(RATE_LIMITS_BY_HOST={"Hooks.Customer.com.": {"per_second": 0.001, "burst": 1}})
    project.create("acme")
    for number in range(3):
        project.emit("acme", {"n": number})
    return project.numbers("acme")


def blank_subject_of_a_connected_model(project):
    from . import shop

    shop.connect_orders(project, subject="status")
    shop.Order.objects.create(status="").delete()
    return shop.list_events(project)


def warning_about_a_field_that_can_fail_a_save(project):
    from . import shop

    shop.connect_orders(project, identity="total")
    return "webhooks_app.W018" in [message.id for message in run_checks(tags=["webhooks"])]


def order_of_deferred_and_explicit_events(project):
    """This is not a new feature. `DEFER_MODEL_EVENTS` changes the order, but must be opted in to."""
    from . import shop

    shop.connect_orders(project, lambda order: {"lines": order.lines.count()}, related=["lines"])
    for block in (transaction.atomic, webhooks_app.defer_model_events):
        with block():
            order = shop.Order.objects.create()
            order.lines.create()
            webhooks_app.emit("order.paid", {}, tenant="acme")
            order.save()
    return shop.list_events(project)
