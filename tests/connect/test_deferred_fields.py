"""A save reads no deferred field of the project's instance, which `FETCH_RAISE` would make an error."""

import pytest
from django.db import models

from tests.support.connect.model_events import connect, updates
from tests.support.connect.models import Box, Item, Label, Line, Option, Order, Tag


def serialize_order(order):
    rows = (Line, Option, Label)
    return [row.objects.get().name for row in rows].count("new")


@pytest.mark.parametrize(
    "options", [{}, {"only_if_changed": True}, {"condition": bool}], ids=["plain", "compared", "condition"]
)
@pytest.mark.parametrize("model", [Line, Option, Label, Item])
def test_related_row_is_saved_without_its_key(tables, model, options):
    order = Order.objects.create()
    order.lines.create().option_set.create()
    Label.objects.create(order=order, tag=Tag.objects.create())
    Box.objects.create(code="a").item_set.create()
    connect(serialize_order, related=["lines__option_set"], **options)
    connect(lambda box: box.item_set.filter(name="new").count(), Box, related=["item_set"], **options)
    rows = model.objects.only("name")
    row = (rows.fetch_mode(models.FETCH_RAISE) if hasattr(models, "FETCH_RAISE") else rows).get()
    deferred = row.get_deferred_fields()
    row.name = "new"
    row.save()
    assert (updates(), row.get_deferred_fields()) == ([1], deferred)


@pytest.mark.parametrize("only_if_changed", [False, True])
def test_link_is_deleted_without_its_keys(tables, only_if_changed):
    Order.objects.create().tags.create()
    connect(lambda order: order.tags.count(), only_if_changed=only_if_changed)
    Order.tags.through.objects.only("id").get().delete()
    assert updates() == [0]
