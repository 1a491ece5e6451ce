"""Saves whose events depend on what their columns hold."""

from contextlib import nullcontext
from functools import wraps

import pytest
from django.db import transaction
from django.db.models.signals import post_save
from rest_framework import serializers

from tests.support.connect.model_events import connect, count_queries, events, update_with_sql, updates

from .models import Account, Place, Site
from .receiver import PlaceSerializer, build_serializer

SiteSerializer = build_serializer(Site, ["name"], modified=serializers.DateTimeField(source="saved_at"))


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.parametrize(
    "serializer", [SiteSerializer, lambda site: {"name": site.name, "meta": {"at": str(site.saved_at)}}]
)
def test_auto_now_is_no_change_of_its_own(tables, serializer, block):
    site = Site.objects.create(key="a")
    connect(serializer, Site, only_if_changed=True)
    for values in ({}, {"visits": 1}, {"name": "new"}, {}):
        vars(site).update(values)
        with block():
            site.save()
    assert [data["name"] for data in updates()] == ["new"]


def test_auto_now_counts_if_it_is_listed(tables):
    site = Site.objects.create(key="a")
    connect(SiteSerializer, Site, only_if_changed=["modified"])
    site.save()
    assert len(updates()) == 1


def test_auto_now_does_not_hide_a_changed_attribute(tables):
    site = Site.objects.create(key="a")
    connect(lambda row: {"at": row.saved_at, "note": getattr(row, "note", "")}, Site, only_if_changed=True)
    with transaction.atomic():
        site.save()
        site.note = "new"
        site.save()
    assert [data["note"] for data in updates()] == ["new"]


def test_save_with_the_same_columns_is_serialized_once(tables, monkeypatch):
    site = Site.objects.create(key="a")
    calls = []
    represent = serializers.Serializer.to_representation

    @wraps(represent)
    def count_and_represent(serializer, instance):
        calls.append(instance)
        return represent(serializer, instance)

    monkeypatch.setattr(serializers.Serializer, "to_representation", count_and_represent)
    connect(SiteSerializer, Site, only_if_changed=True)
    site.save()
    assert (len(calls), events()) == (1, [])


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}])
def test_numbers_that_are_not_finite_are_omitted(tables, options):
    connect(
        lambda site: {"key": site.key, "stats": {"score": site.score, "all": [site.score]}}, Site, **options
    )
    site = Site.objects.create(key="a", score=float("inf"))
    site.delete()
    data = {"key": "a", "stats": {}, "_omitted": ["stats.all", "stats.score"]}
    assert events() == [("created", data), ("deleted", data)]


def test_large_event_keeps_the_new_value_instead_of_the_previous_one(tables):
    site = Site.objects.create(key="a", visits=140_001)
    connect(lambda row: {"body": "x" * row.visits}, Site, only_if_changed=True, include_previous=True)
    site.visits = 140_002
    site.save()
    assert updates() == [{"body": "x" * 140_002, "_previous": {}, "_omitted": ["_previous.body"]}]


@pytest.mark.parametrize(
    ("serializer", "statements"), [(build_serializer(Place, ["id", "name"]), 3), (PlaceSerializer, 6)]
)
def test_receiver_that_writes_nothing_adds_no_statement(tables, listen, serializer, statements):
    place = Place.objects.create(account=Account.objects.create())
    connect(serializer, Place, related=["dishes"], tenant="account_id")
    listen(post_save, Place, lambda **_: None)
    assert count_queries(place.save) == statements


def test_raw_sql_of_a_receiver_is_reported(tables, listen):
    connect(SiteSerializer, Site)
    listen(post_save, Site, lambda **_: update_with_sql(Site, name="numbered"))
    Site.objects.create(key="a")
    assert [(action, data["name"]) for action, data in events()] == [("created", ""), ("updated", "numbered")]
