"""django-scopes filters each query by the active scope, and raises an exception if there is none."""

from django.db import models
from django_scopes import ScopedManager, scope, scopes_disabled

from tests.ecosystem.project.case import Case, Row, load, save


class Customer(models.Model):
    pass


class Order(Row):
    customer = models.ForeignKey(Customer, models.CASCADE)
    objects = ScopedManager(customer="customer")


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
    objects = ScopedManager(customer="order__customer")


def serialize(order):
    return {"customer": order.customer_id, "lines": order.lines.count()}


def work_in_a_scope(step):
    customer = Customer.objects.create()
    with scope(customer=customer):
        order = step("create", lambda: Order.objects.create(customer=customer))
        step("add a line", order.lines.create)
        step("update", lambda: save(order, name="second"))
        step("delete", order.delete)


def leave_the_scope(step):
    customer = Customer.objects.create()
    with scope(customer=customer):
        order = step("create", lambda: Order.objects.create(customer=customer))
        step("add a line", order.lines.create)
        step("move to another customer", lambda: save(order, customer=Customer.objects.create()))
    step("update without a scope", lambda: save(order, name="second"))
    step("delete the customer without a scope", lambda: load(Customer, 2).delete())


CASES = [
    Case(Order, serialize, [work_in_a_scope], related=["lines"], runs_usual=False),
    Case(Order, scopes_disabled()(serialize), [leave_the_scope], related=["lines"], runs_usual=False),
]
