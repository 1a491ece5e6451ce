"""Warnings about connected models whose events are missing or never end."""

import re
from types import SimpleNamespace

import pydantic
import pytest
from django.db import connection, models
from django.test.utils import isolate_apps
from rest_framework import serializers

from tests.support.connect.model_events import connect, events
from webhooks_app.checks import check_settings
from webhooks_app.connect import bindings


def list_warnings(check_id):
    return [message.msg for message in check_settings() if message.id == f"webhooks_app.{check_id}"]


@pytest.fixture
def model():
    """A model with an `auto_now` field, whose rows the database deletes with their parents."""
    with isolate_apps("tests.testapp"):

        class Contact(models.Model):
            parent = models.ForeignKey("self", models.DB_CASCADE)
            updated_at = models.DateTimeField(auto_now=True)

            class Meta:
                app_label = "testapp"

        yield Contact


def build_serializer(model, fields, **declared):
    meta = type("Meta", (), {"model": model, "fields": fields})
    return type("Serializer", (serializers.ModelSerializer,), {"Meta": meta, **declared})


@pytest.mark.parametrize(
    ("build", "only_if_changed", "is_reported"),
    [
        (lambda model: build_serializer(model, "__all__"), True, True),
        (
            lambda model: build_serializer(model, ["at"], at=serializers.CharField(source="updated_at")),
            True,
            True,
        ),
        (lambda model: pydantic.create_model("Schema", updated_at=(str, ...)), True, True),
        (lambda model: build_serializer(model, ["id"]), True, False),
        (lambda model: build_serializer(model, "__all__"), ["parent"], False),
        (lambda model: build_serializer(model, "__all__"), False, False),
        (lambda model: str, True, False),
    ],
)
def test_auto_now_field_that_defeats_the_comparison(model, build, only_if_changed, is_reported):
    connect(build(model), model, only_if_changed=only_if_changed)
    assert ["Contact.updated_at" in text for text in list_warnings("W022")] == [True] * is_reported


@pytest.mark.parametrize(("action", "is_reported"), [("deleted", True), ("updated", False)])
def test_rows_that_the_database_deletes(model, action, is_reported):
    connect(str, model, events={action: "contact.changed"})
    assert ["Contact.parent" in text for text in list_warnings("W023")] == [True] * is_reported


def test_warning_about_the_databases_deletions_is_true(model, transactional_db):
    connect(lambda row: {"id": row.pk}, model, events={"deleted": "deleted"})
    assert len(list_warnings("W023")) == 1
    with connection.schema_editor() as editor:
        editor.create_model(model)
    try:
        parent = model.objects.create(pk=1, parent_id=1)
        model.objects.create(pk=2, parent=parent)
        parent.delete()
        assert not model.objects.exists()
        assert events() == [("deleted", {"id": 1})]
    finally:
        with connection.schema_editor() as editor:
            editor.delete_model(model)


@pytest.fixture
def shop(model):
    """Models whose keys all have DB_CASCADE."""

    def define(name, **fields):
        return type(name, (models.Model,), {"__module__": "tests.testapp.models", **fields})

    def key(target, name="+"):
        return models.ForeignKey(target, models.DB_CASCADE, related_name=name)

    product = define("Product")
    sale = define("Sale", extras=models.ManyToManyField(product, through="Extra", related_name="+"))
    extra = define("Extra", sale=key(sale), product=key(product), contact=key(model))
    row = define("Row", sale=key(sale, "rows"), product=key(product))
    return SimpleNamespace(Product=product, Sale=sale, Extra=extra, Row=row)


@pytest.mark.parametrize(
    ("options", "keys"),
    [
        ({"related": ["rows"]}, ["Row.product"]),
        ({"related": ["rows__product"]}, []),
        ({"related": ["rows__product__id"]}, []),
        ({"related": ["rows"], "events": {"created": "created"}}, []),
        ({"include_many_to_many": True}, ["Extra.contact"]),
    ],
)
def test_related_rows_that_the_database_deletes(shop, options, keys):
    connect(str, shop.Sale, **{"include_many_to_many": False, **options})
    assert [re.search(r"through (\S+)", text)[1] for text in list_warnings("W023")] == keys


def test_hint_for_related_rows_makes_the_event_appear(shop, model, transactional_db):
    connect(str, shop.Sale, related=["rows"], include_many_to_many=False)
    [hint] = [message.hint for message in check_settings() if message.id == "webhooks_app.W023"]
    bindings.registry.clear()
    tables = [model, *vars(shop).values()]
    with connection.schema_editor() as editor:
        for table in tables:
            editor.create_model(table)
    try:
        product = shop.Product.objects.create()
        shop.Sale.objects.create().rows.create(product=product)
        connect(lambda sale: sale.rows.count(), shop.Sale, related=["rows", hint.split('"')[1]])
        product.delete()
        assert events() == [("updated", 0)]
    finally:
        with connection.schema_editor() as editor:
            for table in reversed(tables):
                editor.delete_model(table)
