"""The building blocks of the modules in `cases`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from django.contrib.auth.models import User
from django.db import models
from django.test import Client
from django.urls import reverse

import webhooks_app

from .details import get_default_price, state


class Row(models.Model):
    """The columns of every connected model."""

    org = models.CharField(max_length=20, default="acme")
    name = models.CharField(max_length=50, default="first")
    is_public = models.BooleanField(default=True)
    price = models.DecimalField(max_digits=8, decimal_places=2, default=get_default_price)

    class Meta:
        abstract = True

    def __str__(self):
        return self.name


@dataclass
class Case:
    """A model, the arguments with which a project connects it, and the operations to run on it.

    Attributes:
        serialize: Returns the stored data that events have in addition to the columns of `Row`.
        scenarios: Functions that take `step` and start with empty tables. `step(name, function)` runs one
            operation, and returns its result. See `Recorder.run_step()` for its options.
        annotate: Returns data that is not stored, such as a tracker's changes. Events have it in `notes`.
        create: Creates a row from field values. The default is the default manager's `create()`.
        runs_usual: Whether the scenarios in `usual.py` run too.
        admin: The model's `ModelAdmin` class, or None if Django's admin does not apply.
        form: The data that the admin's form needs in addition to the columns of `Row`.
        delete_action: The admin's action that deletes the selected rows.
        prepare: Creates the rows that every scenario needs.
        connect: Does what the manual tells a project to do in addition to calling `connect_model()`.
        needs_primary: Whether the package fails with a replica even without `connect_model()`. Only the
            reads of the serializer, the condition and the tenant are then routed to the replica.
        arguments: Further arguments of `connect_model()`, which take precedence over a variant's.
        has_mirror: Whether statement 2 applies. If not, the comparison with the release checks the events.
        reads_cache: Whether the serializer reads a shared cache, so that an event can precede its correction.
    """

    model: type[models.Model]
    serialize: Callable[[Any], Mapping[str, Any]]
    scenarios: Sequence[Callable[..., None]]
    related: Sequence[str] = ()
    condition: Callable[[Any], bool] = lambda row: row.is_public
    tenant: str = "org"
    annotate: Callable[[Any], Any] | None = None
    create: Callable[..., models.Model] | None = None
    runs_usual: bool = True
    admin: type | None = None
    form: Mapping[str, Any] = field(default_factory=dict)
    delete_action: str = "delete_selected"
    prepare: Callable[[], object] = lambda: None
    connect: Callable[[], object] = lambda: None
    needs_primary: bool = False
    arguments: Mapping[str, Any] = field(default_factory=dict)
    has_mirror: bool = True
    reads_cache: bool = False


def save(row, update_fields=None, **values):
    """Assign values to an instance and save it."""
    for name, value in values.items():
        setattr(row, name, value)
    return row.save(update_fields=update_fields) if update_fields else row.save()


def load(model, pk=1):
    """Return a new instance of a row, even if the model's managers hide it."""
    return models.QuerySet(model, using="default").get(pk=pk)


def emit_model_events(queryset, action="updated"):
    """Call the app's function if the model is connected."""
    if state.is_connected:
        state.has_emitted = True
        webhooks_app.emit_model_events(queryset, action)


@cache
def get_client():
    client = Client()
    client.force_login(User.objects.get())
    return client


def post(url, data, status=302):
    """Submit a form as a superuser. Raise an error if the form is rejected."""
    client = get_client()
    client.cookies.pop("messages", None)
    response = client.post(url, {name: value for name, value in data.items() if value is not False})
    if response.status_code != status:
        context = getattr(response, "context_data", None) or {}
        errors = context.get("errors") or getattr(context.get("form"), "errors", "")
        raise ValueError(f"{url} responded with {response.status_code}: {errors}")
    return response.headers.get("Location")


def post_admin(model, view, *arguments, query="", **data):
    """Submit a form of Django's admin. The columns of `Row` have default values."""
    url = reverse(f"admin:cases_{model._meta.model_name}_{view}", args=arguments)
    return post(url + query, {"org": "acme", "name": "first", "is_public": True, "price": "5.00", **data})


def run_action(model, action, *pks, query=""):
    """Run and confirm an action of the admin's list."""
    return post_admin(model, "changelist", query=query, action=action, _selected_action=pks, post="yes")


def build_inline(prefix, *rows):
    """Return the form data of an inline. The rows that have an `id` exist, and must come first."""
    data = {f"{prefix}-TOTAL_FORMS": len(rows), f"{prefix}-INITIAL_FORMS": sum("id" in row for row in rows)}
    for index, row in enumerate(rows):
        data |= {f"{prefix}-{index}-{name}": value for name, value in row.items()}
    return data
