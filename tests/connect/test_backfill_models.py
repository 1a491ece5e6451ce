"""Backfills of models with unusual keys, managers and children."""

import json
from datetime import UTC, date, datetime

import pytest
from django.apps.registry import Apps
from django.db import models
from django.db.models.functions import Upper

from tests.support.actions.jobs import finished
from tests.support.connect.fixtures import create_tables
from tests.support.connect.model_events import connect
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import receiver, wakes
from webhooks_app import endpoints, suppress_model_events
from webhooks_app.actions.jobs import backfill_steps
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.worker import inline

__all__ = ["receiver", "wakes"]

registry = Apps(["tests.support.connect"])


class Owned(models.Model):
    name = models.CharField(max_length=40, default="")
    tenant = models.IntegerField(default=1)

    class Meta:
        abstract = True
        app_label = "connect"
        apps = registry


class Slot(Owned):
    pk = models.CompositePrimaryKey("day", "number")
    day = models.DateField()
    number = models.IntegerField()


class Moment(Owned):
    id = models.DateTimeField(primary_key=True)


class Digest(Owned):
    id = models.BinaryField(primary_key=True)


class LabeledManager(models.Manager):
    def get_queryset(self):
        return super().get_queryset().annotate(label=Upper("name"))


class Client(Owned):
    objects = LabeledManager()

    class Meta(Owned.Meta):
        base_manager_name = "objects"


class Deal(Owned):
    client = models.ForeignKey(Client, models.CASCADE, null=True)


class SecretDeal(Deal):
    class Meta(Owned.Meta):
        pass


class VisibleManager(models.Manager):
    def get_queryset(self):
        return super().get_queryset().exclude(name="deleted")


class Draft(Owned):
    objects = VisibleManager()


@pytest.fixture(scope="module")
def table_names(django_db_setup, django_db_blocker):
    yield from create_tables(registry, django_db_blocker)


@pytest.fixture
def backfill(tables, receiver, monkeypatch):
    """Return a function that runs a backfill in small batches, and returns the sorted data."""
    monkeypatch.setattr(backfill_steps, "BATCH_SIZE", 2)
    monkeypatch.setattr(backfill_steps, "MAX_KEPT_KEYS", 3)

    def run():
        job = finished(endpoints.backfill(EndpointFactory(tenant_id="1")))
        assert (job.state, job.failed) == ("succeeded", 0)
        inline.run()
        return sorted(json.loads(request.body)["data"] for request in receiver.requests)

    return run


def connect_names(model, **options):
    connect(lambda row: row.name, model, **{"tenant": "tenant", "backfill": True, **options})


KEYS = {
    Slot: lambda number: {"day": date(2020, 1, 1 + number % 2), "number": number},
    Moment: lambda number: {"id": datetime(2020, 1, 1, microsecond=number, tzinfo=UTC)},
    Digest: lambda number: {"id": bytes([number, 200])},
    SecretDeal: lambda _: {},
}


@pytest.mark.parametrize("model", KEYS)
def test_each_kind_of_key(backfill, model):
    for number, name in enumerate("abcde"):
        model.objects.create(name=name, **KEYS[model](number))
    connect_names(model)
    assert backfill() == list("abcde")


def test_object_on_the_path_comes_from_its_base_manager(backfill):
    Deal.objects.create(client=Client.objects.create(name="jo"))
    connect(lambda deal: deal.client.label, Deal, tenant="client.tenant", backfill=True)
    assert backfill() == ["JO"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ["a", "child"]),
        ({"backfill": False}, ["a"]),
        ({"backfill": False, "events": {"created": "other"}}, ["a", "child", "secret"]),
    ],
)
def test_connected_child_with_the_same_type_decides_about_its_rows(backfill, options, expected):
    connect_names(Deal)
    connect_names(SecretDeal, condition=lambda deal: deal.name != "secret", **options)
    with suppress_model_events():
        Deal.objects.create(name="a")
        SecretDeal.objects.create(name="child")
        SecretDeal.objects.create(name="secret")
    assert backfill() == expected


def test_project_must_say_whether_hidden_rows_are_sent(backfill):
    Draft.objects.bulk_create(Draft(name=name) for name in ("a", "deleted"))
    with pytest.raises(ConfigurationError, match="default manager of Draft hides rows"):
        connect_names(Draft)
    connect_names(Draft, condition=lambda draft: draft.name != "deleted")
    assert backfill() == ["a"]


@pytest.mark.parametrize(
    "select",
    [lambda _: Deal.objects.all()[:5], lambda _: Deal.objects.union(Deal.objects.all()), lambda _: []],
)
def test_function_must_return_a_queryset_that_can_be_filtered(backfill, select):
    connect_names(Deal, backfill=select)
    with pytest.raises(ConfigurationError, match="without a slice or a union"):
        backfill()
