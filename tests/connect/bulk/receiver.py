"""Serializers, and a receiver for each tenant."""

import json

from rest_framework import serializers

from webhooks_app.models import OutboxEntry

from .models import Cafe, Card, Dish, Place, Vote


def build_serializer(model, fields, **declared):
    meta = type("Meta", (), {"model": model, "fields": [*fields, *declared]})
    return type(f"{model.__name__}Serializer", (serializers.ModelSerializer,), {"Meta": meta, **declared})


def build_place_serializer(model, *fields):
    return build_serializer(
        model,
        ["id", "name", "rank", "offer", *fields],
        owner=serializers.ReadOnlyField(source="account.name"),
        dishes=build_serializer(Dish, ["id", "name", "offer"])(many=True),
        labels=serializers.SlugRelatedField("name", many=True, read_only=True),
    )


PlaceSerializer = build_place_serializer(Place)
CafeSerializer = build_place_serializer(Cafe, "seats")
CardSerializer = build_serializer(
    Card, ["id", "name", "assignee"], votes=build_serializer(Vote, ["id", "member"])(many=True)
)
PLACE_RELATIONS = ["dishes", "labels__name", "account__name"]


def normalize(data):
    """The database can return related rows in any order."""
    data = json.loads(json.dumps(data))
    return {name: sorted(value, key=str) if type(value) is list else value for name, value in data.items()}


def list_events():
    """Return the action, the tenant and the data of each model event."""
    entries = OutboxEntry.objects.exclude(type="explicit").order_by("id")
    return [(entry.type, entry.tenant_id, json.loads(bytes(entry.body))["data"]) for entry in entries]


def build_mirror():
    """Apply each tenant's events like a strict receiver, and return the rows by tenant and ID."""
    mirror = {}
    for action, tenant, data in list_events():
        key = (tenant, data["id"])
        if tenant is not None:
            assert (key in mirror) == (action != "created"), (action, key)
            mirror[key] = normalize(data)
            if action == "deleted":
                del mirror[key]
    return mirror
