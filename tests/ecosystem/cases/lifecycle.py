"""django-lifecycle runs hooks around a save, which compare the instance with its initial state."""

from django.contrib.admin import ModelAdmin
from django.db import models
from django_lifecycle import AFTER_CREATE, AFTER_UPDATE, BEFORE_DELETE, BEFORE_UPDATE, LifecycleModel, hook
from django_lifecycle.conditions import WhenFieldHasChanged, WhenFieldValueIs

from tests.ecosystem.project.case import Case, Row, load, save


class Order(LifecycleModel, Row):
    status = models.CharField(max_length=20, default="open", blank=True)
    number = models.CharField(max_length=20, blank=True)

    @hook(AFTER_CREATE)
    def assign_number(self):
        self.number = f"N{self.pk}"
        self.save(skip_hooks=True)

    @hook(BEFORE_UPDATE, condition=WhenFieldValueIs("status", "invalid"))
    def reject(self):
        raise ValueError("Invalid status")

    @hook(AFTER_UPDATE, condition=WhenFieldHasChanged("status", has_changed=True))
    def log_change(self):
        self.entries.create(text=self.status)

    @hook(AFTER_UPDATE, condition=WhenFieldValueIs("status", "paid"), on_commit=True)
    def log_payment(self):
        self.entries.create(text="committed")

    @hook(BEFORE_DELETE)
    def log_deletion(self):
        Entry.objects.create(text="deleted")


class Entry(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="entries", null=True)
    text = models.CharField(max_length=20)


def serialize(order):
    entries = sorted(entry.text for entry in order.entries.all())
    return {"status": order.status, "number": order.number, "entries": entries}


def run_hooks(step):
    order = step("create", Order.objects.create)
    step(
        "skip the hooks",
        lambda: (setattr(order, "status", "held"), order.save(skip_hooks=True)),
        notes="open",
    )
    step("fail in a hook", lambda: save(load(Order), status="invalid"), raises=ValueError)
    step("ship", lambda: save(load(Order), status="shipped"), notes="held")
    step("pay", lambda: save(load(Order), status="paid"))


CASES = [
    Case(
        Order,
        serialize,
        [run_hooks],
        related=["entries"],
        annotate=lambda order: order.initial_value("status"),
        admin=ModelAdmin,
    )
]
