"""The rows with which the stepped transactions start."""

from types import SimpleNamespace

from .models import Customer, Order, Organization, Region
from .programs import save_fields


def create_shop():
    """Create three tenants, each with a region, an organization and a customer. The first has an order."""
    regions = [Region.objects.create() for _ in range(3)]
    organizations = [Organization.objects.create(region=region, name="old") for region in regions]
    customers = [Customer.objects.create(organization=parent, email="old") for parent in organizations]
    order = customers[0].orders.create(name="old")
    line = order.lines.create(name="old")
    return SimpleNamespace(
        regions=regions, organizations=organizations, customers=customers, order=order, line=line
    )


def load(row):
    return type(row).objects.get(pk=row.pk)


def change(row, **values):
    """Save some fields of an instance that no other thread uses."""
    save_fields(load(row), **values)


def create_order(customer):
    return Order.objects.create(customer_id=customer.pk, name="new")
