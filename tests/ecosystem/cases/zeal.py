"""django-zeal raises an exception if a loop loads the same relation for several rows."""

from django.db import models
from zeal import zeal_context

from tests.ecosystem.project.case import Case, Row, load, save
from webhooks_app import suppress_model_events


class Customer(models.Model):
    org = models.CharField(max_length=20, default="acme")


class Order(Row):
    customer = models.ForeignKey(Customer, models.CASCADE)


def create_orders():
    with suppress_model_events():
        return Order.objects.bulk_create(Order(customer=Customer.objects.create()) for _ in range(2))


def create_in_a_loop(step):
    @zeal_context()
    def create():
        for _ in range(2):
            Order.objects.create(customer=customer)

    customer = Customer.objects.create()
    step("create", create)


def save_in_a_loop(step):
    @zeal_context()
    def rename():
        for order in Order.objects.select_related("customer").order_by("pk"):
            save(order, name="second")

    create_orders()
    step("save", rename)


def delete_in_a_cascade(step):
    customer = Customer.objects.create()
    with suppress_model_events():
        Order.objects.bulk_create(Order(customer=customer) for _ in range(2))
    step("delete", zeal_context()(load(Customer).delete))


CASES = [
    Case(
        Order,
        lambda order: {},
        [create_in_a_loop, save_in_a_loop, delete_in_a_cascade],
        tenant="customer.org",
        runs_usual=False,
        has_mirror=False,  # The package would report the test's own reads.
    )
]
