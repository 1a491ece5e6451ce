"""Connect the customer as a cell requires, and observe the outcome of the cell's operation."""

import json
from contextlib import nullcontext
from functools import partial

from django.apps import apps
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection, transaction

import webhooks_app
from webhooks_app import connect_model
from webhooks_app.connect import bindings
from webhooks_app.models import OutboxEntry

from .cells import RELATIONS, TO_MANY
from .models import Customer
from .operations import Situation


def read_related(cell, customer):
    value = customer
    for name in RELATIONS[cell.relation].split("__"):
        value = getattr(value, name, None)
    return next(iter(value.all()), None) if cell.relation in TO_MANY else value


def serialize(cell, customer):
    data = {"name": customer.name}
    if cell.reader == "tenant" or "condition" in cell.reader:
        return data
    related = read_related(cell, customer)
    if related is None and cell.reader != "strict serializer":
        return data | {"related": None}
    data["related"] = {"id": related.pk, "name": related.name}
    if "children" in cell.reader:
        data["related"]["items"] = [item.name for item in getattr(related, get_children(cell)).all()]
    return data


def get_children(cell):
    return "features" if cell.reader == "linked children" else "items"


def is_public(cell, customer):
    if read_related(cell, customer) is None:
        return False
    return cell.reader != "closing condition" or customer.name == "old"


def build_arguments(cell):
    path = RELATIONS[cell.relation]
    arguments = dict.fromkeys(cell.options, True)
    if "related" in cell.options:
        arguments["related"] = [f"{path}__{get_children(cell)}" if "children" in cell.reader else path]
    if "condition" in cell.reader:
        arguments["condition"] = partial(is_public, cell)
    if "attribute" in cell.reader:
        arguments["tenant"] = lambda customer: getattr(customer, "account", None)
    elif "tenant" not in cell.reader:
        arguments["tenant"] = lambda _: "acme"
    elif "strict" in cell.reader:
        arguments["tenant"] = lambda customer: read_related(cell, customer).name
    elif cell.relation in TO_MANY:
        arguments["tenant"] = lambda customer: getattr(read_related(cell, customer), "name", None)
    else:
        arguments["tenant"] = f"{path.replace('__', '.')}.name"
    return arguments


def suppress(cell):
    """Return the context manager around the cell's operation."""
    if not cell.suppression:
        return nullcontext()
    if cell.suppression == "an earlier write":
        with webhooks_app.suppress_model_events():
            for customer in Customer.objects.all():
                customer.save()
        return nullcontext()
    connect_model(User, events={"updated": "user.updated"}, serializer=str)
    models = {"all models": (), "the customer": (Customer,), "another model": (User,)}
    return webhooks_app.suppress_model_events(*models[cell.suppression])


def open_block(cell):
    """Return the transaction of the cell's operation. The admin opens its own."""
    return transaction.atomic() if cell.caller == "atomic" else nullcontext()


def create_tables():
    call_command("migrate", run_syncdb=True, verbosity=0)
    User.objects.create(pk=1)


def reset():
    bindings.registry.clear()
    with transaction.atomic(), connection.cursor() as cursor:
        for model in (OutboxEntry, *apps.get_app_config("grid").get_models(include_auto_created=True)):
            cursor.execute(f"DELETE FROM {model._meta.db_table}")
        cursor.execute("DELETE FROM sqlite_sequence")


def run_cell(cell):
    """Return the name of the exception, if any, and the action, tenant and data of each event."""
    reset()
    situation = Situation(cell)
    events = {action: action for action in ("created", "updated", "deleted")}
    connect_model(Customer, events=events, serializer=partial(serialize, cell), **build_arguments(cell))
    operation = situation.run_in_admin if cell.caller == "admin" else situation.run_directly
    error = None
    try:
        with open_block(cell), suppress(cell):
            operation()
    except AssertionError:
        raise
    except Exception as exception:
        error = type(exception).__name__
    entries = OutboxEntry.objects.order_by("id").values_list("type", "tenant_id", "body")
    return error, [(action, tenant, json.loads(bytes(body))["data"]) for action, tenant, body in entries]
