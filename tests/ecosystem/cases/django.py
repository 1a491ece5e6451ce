"""Django without other packages: relations, signals that the project sends, and instance attributes."""

from django.contrib import admin
from django.contrib.auth.models import User
from django.contrib.contenttypes.fields import GenericForeignKey
from django.contrib.contenttypes.models import ContentType
from django.core.files.base import ContentFile
from django.db import models
from django.db.models.signals import post_save
from django.utils.functional import SimpleLazyObject

from tests.ecosystem.project.case import Case, Row, build_inline, emit_model_events, load, post_admin, save


class Customer(models.Model):
    org = models.CharField(max_length=20, default="acme")


class Label(models.Model):
    text = models.CharField(max_length=20)


class Order(Row):
    labels = models.ManyToManyField(Label, blank=True)


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
    sku = models.CharField(max_length=20)


class LineInline(admin.TabularInline):
    model = Line


class OrderAdmin(admin.ModelAdmin):
    inlines = [LineInline]


class Invoice(Row):
    customer = models.ForeignKey(Customer, models.SET_NULL, null=True)
    author = models.ForeignKey(User, models.CASCADE, null=True)


class Shipment(Row):
    customer = models.ForeignKey(Customer, models.CASCADE)


class Document(Row):
    file = models.FileField()
    target_type = models.ForeignKey(ContentType, models.CASCADE, null=True)
    target_id = models.IntegerField(null=True)
    target = GenericForeignKey("target_type", "target_id")


def change_relations(step):
    def create():
        order = Order.objects.create()
        order.lines.create(sku="A")
        order.lines.create(sku="B")
        order.labels.create(text="red")
        return order

    order = step("create with lines", create)
    step("add a line", lambda: order.lines.create(sku="C"))
    step("delete a line", lambda: order.lines.get(sku="A").delete())
    step("rename a label", lambda: save(load(Label), text="blue"))
    prefetched = Order.objects.prefetch_related("lines").get()
    prefetched.lines.all()[0].sku = "unsaved"
    step("save with a changed, prefetched line", lambda: save(prefetched, name="second"))
    lines = build_inline("lines", {"id": 2, "sku": "D"}, {"id": 3, "sku": "C", "DELETE": True}, {"sku": "E"})
    step("edit lines in the admin", lambda: post_admin(Order, "change", 1, **lines))
    other = step("create for another tenant", lambda: Order.objects.create(org="globex"))
    step("move a line", lambda: save(load(Line, 2), order=other))
    step("delete with lines", order.delete)


def write_in_bulk(step):
    def create():
        (order,) = Order.objects.bulk_create([Order()])
        post_save.send(Order, instance=order, created=True, using="default")
        return order

    def update_and_signal():
        Order.objects.update(name="second")
        post_save.send(Order, instance=order, created=False, using="default")

    def update_and_emit():
        Order.objects.update(name="third")
        emit_model_events(Order.objects.all())

    order = step("bulk_create() and post_save", create)
    step("update() and post_save", update_and_signal)
    step("update() and emit_model_events()", update_and_emit)


def create_invoice():
    return Invoice.objects.create(customer=Customer.objects.create())


def change_the_customer(step):
    def create():
        customer = Customer.objects.create()
        customer.acting_user = "ann"
        return Invoice.objects.create(customer=customer)

    def move():
        save(load(Customer), org="globex")
        save(load(Invoice), name="moved")

    invoice = step("create with an attribute on the customer", create, notes="ann")
    step("update with that attribute", lambda: save(invoice, name="second"), notes="ann")
    invoice.customer.org = "unsaved"
    step("update with an unsaved change to the customer", lambda: save(invoice, name="third"))
    step("assign a lazy request.user", lambda: save(invoice, author=SimpleLazyObject(User.objects.get)))
    step("move the customer", move)
    step("update with the customer from before the move", lambda: save(invoice, name="fourth"))


def delete_after_the_customer(step):
    invoice = step("create", create_invoice)
    step("delete the customer, then the row", lambda: (load(Customer).delete(), invoice.delete()))


def move_the_customer(step):
    shipment = step("create", lambda: Shipment.objects.create(customer=Customer.objects.create()))
    step("move the customer", lambda: save(load(Customer), org="globex"))
    step("update with the customer from before the move", lambda: save(shipment, name="second"))
    step("delete the customer with the row", lambda: load(Customer).delete())


def create_document():
    return Document.objects.create(
        file=ContentFile(b"text", "document.txt"),
        target=Label.objects.create(text="red"),
    )


def describe_document(document):
    return [document.file.size if document.file else None, document.target.text]


def delete_after_the_file_or_target(step):
    first = step("create", create_document, notes=[4, "red"])
    step("delete the file, then the row", lambda: (first.file.delete(save=False), first.delete()))
    second = step("create another", create_document)
    step("delete the target, then the row", lambda: (load(Label, 2).delete(), second.delete()))


CASES = [
    Case(
        Order,
        lambda order: {
            "lines": sorted(line.sku for line in order.lines.all()),
            "labels": sorted(label.text for label in order.labels.all()),
        },
        [change_relations, write_in_bulk],
        related=["lines", "labels"],
        admin=OrderAdmin,
        form=build_inline("lines", {"sku": "A"}),
    ),
    Case(
        Invoice,
        lambda invoice: {"customer": invoice.customer_id},
        [change_the_customer],
        tenant="customer.org",
        annotate=lambda invoice: getattr(invoice.customer, "acting_user", None),
        runs_usual=False,
    ),
    Case(
        Invoice,
        lambda invoice: {"customer": invoice.customer_id},
        [delete_after_the_customer],
        tenant="customer.org",
        annotate=lambda _: None,
        runs_usual=False,
        has_mirror=False,  # The instance still has its customer, whose tenant thus gets `deleted` again.
    ),
    Case(
        Shipment,
        lambda shipment: {"customer": shipment.customer_id},
        [move_the_customer],
        related=["customer"],
        tenant="customer.org",
        runs_usual=False,
    ),
    Case(
        Document,
        lambda document: {},
        [delete_after_the_file_or_target],
        annotate=describe_document,
        runs_usual=False,
    ),
]
