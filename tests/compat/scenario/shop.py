"""Models for the steps about model events. A step imports this module in its own process."""

from django.contrib.contenttypes.fields import GenericForeignKey
from django.contrib.contenttypes.models import ContentType
from django.core.files.storage import InMemoryStorage
from django.db import connection, models

import webhooks_app


class Customer(models.Model):
    organization = models.CharField(max_length=20, default="acme")

    def __str__(self):
        return self.organization


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.SET_NULL, null=True)
    status = models.CharField(max_length=20, default="open")
    total = models.DecimalField(max_digits=6, decimal_places=2, null=True)
    invoice = models.FileField(storage=InMemoryStorage())
    source_type = models.ForeignKey(ContentType, models.CASCADE, null=True)
    source_id = models.IntegerField(null=True)
    source = GenericForeignKey("source_type", "source_id")
    saved_status = None

    def __str__(self):
        return self.status

    def save_base(self, *arguments, **options):
        """Track the status as django-model-utils does, which resets its tracker after the signals."""
        super().save_base(*arguments, **options)
        self.saved_status = self.status

    @classmethod
    def from_db(cls, *arguments):
        order = super().from_db(*arguments)
        order.saved_status = order.status
        return order


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")

    def __str__(self):
        return str(self.pk)


def connect_orders(project, serializer=lambda order: {"status": order.status}, **options):
    """Create the tables and the endpoint `acme`, and emit an event for each change to an order."""
    with connection.schema_editor() as editor:
        for model in (Customer, Order, Line):
            editor.create_model(model)
    project.create("acme")
    events = {action: f"order.{action}" for action in ("created", "updated", "deleted")}
    options.setdefault("tenant", lambda order: "acme")
    webhooks_app.connect_model(Order, events=events, serializer=serializer, **options)


def list_events(project):
    """Return the type and the data of each event that the endpoint `acme` received."""
    return [[body["type"], body["data"]] for body in project.bodies("acme")]
