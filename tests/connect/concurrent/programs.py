"""Random transactions. Each program lists its writes by the model that they change."""

from contextlib import suppress

from django.db import transaction
from django.db.models import F

from tests.connect.bulk import models as bulk
from tests.connect.bulk import programs as bulk_programs
from tests.connect.bulk.programs import Link, Rollback
from webhooks_app import emit

from .models import Address, Customer, Line, Option, Order, Organization, Product, Region, Tag


def save(row, **values):
    """Save every column, including those that another transaction has changed since the row was read."""
    for name, value in values.items():
        setattr(row, name, value)
    row.save()


def save_fields(row, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save(update_fields=values)


def list_tables(model, *, is_deletion):
    """Return the tables that a write to a model can change."""
    tables = {table._meta.db_table for table in (model, *model._meta.all_parents)}
    if is_deletion:
        for field in model._meta.get_fields(include_hidden=True):
            is_reverse = field.auto_created and not field.concrete and not field.many_to_many
            if is_reverse and field.related_model is not model:
                is_cascade = "SET" not in getattr(field.on_delete, "__name__", "SET").upper()
                tables |= list_tables(field.related_model, is_deletion=is_cascade)
    return frozenset(tables)


def group_writes(writes, default, kinds_by_model):
    groups = {model: {kind: writes.pop(kind) for kind in kinds} for model, kinds in kinds_by_model.items()}
    return {default: writes, **groups}


class ConcurrentProgram(bulk_programs.Program):
    """The transactions of one worker.

    Attributes:
        pick_count: The number of queries that only chose a row.
    """

    def __init__(self, seed, worker, configuration, *, has_bulk_writes, has_emits):
        super().__init__(seed)
        self.worker = worker
        self.configuration = configuration
        self.has_bulk_writes = has_bulk_writes
        self.has_emits = has_emits
        self.pick_count = 0

    def run_transaction(self):
        """Run a single write or a block, and return whether it has committed."""
        self.worker.has_emitted = False
        if self.random.random() < 0.25:
            self.write()
            return True
        with suppress(Rollback):
            self.run_block(self.random.randint(1, 4), rollback_rate=0.1)
            return True
        return False

    def run_block(self, size, *, rollback_rate):
        with transaction.atomic():
            while size:
                count = 1
                if self.random.random() < 0.2:
                    count = self.random.randint(1, size)
                    self.run_savepoint(count)
                else:
                    self.write()
                    if self.has_emits and self.random.random() < 0.15:
                        self.emit()
                size -= count
            if self.random.random() < rollback_rate:
                raise Rollback

    def run_savepoint(self, size):
        has_emitted = self.worker.has_emitted
        try:
            self.run_block(size, rollback_rate=0.35)
        except Rollback:
            self.worker.has_emitted = has_emitted

    def write(self):
        groups = self.group_writes()
        writes = {kind: (model, write) for model, group in groups.items() for kind, write in group.items()}
        kind = self.random.choice(sorted(writes))
        model, write = writes[kind]
        self.worker.tables = list_tables(model, is_deletion="delet" in kind)
        try:
            write()
        finally:
            self.worker.tables = frozenset()

    def emit(self):
        """Emit an event without an owner, or with a counter that the model's events can also use."""
        shape = self.configuration.shape
        self.pick_count += 1
        rows = list(shape.model.objects.select_related(shape.tenant.rpartition(".")[0].replace(".", "__")))
        options = {}
        if rows and self.random.random() < 0.5:
            row = self.random.choice(rows)
            owner = getattr(row, shape.parent) if self.configuration.owner == "parent" else row
            options = {"owner": owner, "tenant": self.configuration.read_tenant(row)}
        self.worker.has_emitted = True
        emit("explicit", {}, **options)

    def pick(self, model, **defaults):
        self.pick_count += 1
        return super().pick(model, **defaults)

    def save(self, row, **values):
        self.random.choice([save, save_fields])(row, **values)


class ShopProgram(ConcurrentProgram, bulk_programs.ShopProgram):
    def group_writes(self):
        groups = group_writes(
            self.list_writes(),
            bulk.Cafe,  # This covers the table of places too.
            {
                bulk.Account: ["move of the account", "update of shared rows"],
                bulk.Dish: [
                    "update of dishes",
                    "move of dishes",
                    "bulk move of dishes",
                    "set of dishes",
                    "new dishes",
                    "upsert of dishes",
                    "deletion of dishes",
                    "cleared offer",
                ],
                bulk.Label: ["renamed labels"],
                Link: ["added label", "new links", "moved links", "deleted links"],
                bulk.Offer: ["deleted offer"],
                bulk.Team: ["deleted team"],
            },
        )
        del groups[bulk.Cafe]["asynchronous update"]  # If it fails, asgiref leaves a thread behind.
        name = self.name()
        groups[bulk.Cafe]["new cafe"] = lambda: bulk.Cafe.objects.create(
            name=name, account=self.pick(bulk.Account)
        )
        groups[bulk.Account]["saved account"] = lambda: self.save(
            self.pick(bulk.Account), name=name, team=self.pick(bulk.Team)
        )
        return groups


class BoardProgram(ConcurrentProgram, bulk_programs.BoardProgram):
    def group_writes(self):
        groups = group_writes(
            self.list_writes(),
            bulk.Card,
            {
                bulk.Board: ["deleted board"],
                bulk.Column: ["move of columns", "deleted columns"],
                bulk.Member: ["deleted member", "deleted members"],
                bulk.Vote: ["new vote"],
            },
        )
        board = self.pick(bulk.Board)
        column = self.pick(bulk.Column, board=lambda: board)
        card = self.pick(bulk.Card, column=lambda: column)
        groups[bulk.Card]["saved card"] = lambda: self.save(card, name=self.name(), column=column)
        groups[bulk.Column]["saved column"] = lambda: self.save(column, name=self.name(), board=board)
        return groups


class OrderProgram(ConcurrentProgram):
    def group_writes(self):
        region = self.pick(Region)
        organization = self.pick(Organization, region=lambda: region)
        customer = self.pick(Customer, organization=lambda: organization)
        address = self.pick(Address, customer=lambda: customer)
        order = self.pick(Order, customer=lambda: customer)
        product = self.pick(Product)
        line = self.pick(Line, order=lambda: order, product=lambda: product)
        option = self.pick(Option, line=lambda: line)
        tag = self.pick(Tag)
        name = self.name()
        groups = {
            Organization: {
                "renamed organization": lambda: self.save(organization, name=name),
                "moved organization": lambda: self.save(organization, region=region),
                "deleted organization": organization.delete,
            },
            Customer: {
                "renamed customer": lambda: self.save(customer, name=name),
                "changed email": lambda: self.save(customer, email=name),
                "changed balance": lambda: save_fields(customer, balance=F("balance") + 1),
                "moved customer": lambda: self.save(customer, organization=organization),
                "moved and renamed customer": lambda: self.save(
                    customer, organization=organization, name=name
                ),
                "deleted customer": customer.delete,
            },
            Address: {
                "new address": lambda: customer.addresses.create(name=name),
                "moved address": lambda: self.save(address, customer=customer, name=name),
                "deleted address": address.delete,
            },
            Order: {
                "new order": lambda: customer.orders.create(name=name),
                "new order with a line": lambda: customer.orders.create().lines.create(product=product),
                "renamed order": lambda: self.save(order, name=name),
                "unchanged order": order.save,
                "moved order": lambda: self.save(order, customer=customer),
                "deleted order": order.delete,
            },
            Line: {
                "new line": lambda: order.lines.create(name=name, product=product),
                "changed line": lambda: self.save(line, name=name, product=product),
                "moved line": lambda: self.save(line, order=order),
                "deleted line": line.delete,
            },
            Option: {
                "new option": lambda: line.options.create(name=name),
                "moved option": lambda: self.save(option, line=line, name=name),
                "deleted option": option.delete,
            },
            Product: {
                "renamed product": lambda: self.save(product, name=name),
                "deleted product": product.delete,
            },
            Tag: {"renamed tag": lambda: self.save(tag, name=name), "deleted tag": tag.delete},
            Order.tags.through: {
                "added tag": lambda: order.tags.add(tag),
                "removed tag": lambda: order.tags.remove(tag),
                "cleared tag": tag.orders.clear,
            },
        }
        if self.has_bulk_writes:
            groups[Organization]["move of organizations"] = lambda: self.some(Organization).update(
                region=region, name=name
            )
            groups[Customer]["move of customers"] = lambda: self.some(Customer).update(
                organization=organization, email=name
            )
            groups[Address]["update of addresses"] = lambda: self.some(Address).update(name=name)
            groups[Order]["move of orders"] = lambda: self.some(Order).update(customer=customer)
            groups[Order]["upsert"] = lambda: upsert_order(self.random.randrange(3), customer, name)
            groups[Line]["update of lines"] = lambda: self.some(Line).update(name=name, product=product)
            groups[Option]["move of options"] = lambda: self.some(Option).update(line=line)
        return groups


def upsert_order(code, customer, name):
    Order.objects.bulk_create(
        [Order(code=code, customer=customer, name=name)],
        update_conflicts=True,
        unique_fields=["code"],
        update_fields=["customer", "name"],
    )


PROGRAMS = {Order: OrderProgram, bulk.Place: ShopProgram, bulk.Cafe: ShopProgram, bulk.Card: BoardProgram}
