"""The plain Django code and DRF views that do the least that an integration's calls need."""

import json
from typing import Any

from django.urls import path
from rest_framework import serializers
from rest_framework.request import Request
from rest_framework.response import Response

from bench.models import Item, PlainPurchase
from bench.plain_queue import QueueView


def count_rows(order_id: int) -> int:
    """Count the rows that a backfill would send."""
    return Item.objects.filter(order=order_id).count()


def save(number: str, note: str) -> PlainPurchase:
    """Create or update a row that stands for an endpoint."""
    return PlainPurchase.objects.update_or_create(number=number, defaults={"note": note})[0]


class _PurchaseSerializer(serializers.ModelSerializer):
    class Meta:
        model = PlainPurchase
        exclude = ("labels",)


class _Count(QueueView):
    def get(self, request: Request, order_id: int) -> Response:
        self.get_messages(request)
        return Response({"total": count_rows(order_id)})


class _CountMessages(QueueView):
    def get(self, request: Request) -> Response:
        return Response({"total": self.get_messages(request).count()})


class _Save(QueueView):
    def post(self, request: Request) -> Response:
        self.get_messages(request)
        serializer: Any = _PurchaseSerializer(data=request.data)
        serializer.is_valid(raise_exception=True)
        return Response(_PurchaseSerializer(save(**serializer.validated_data)).data)


class _Samples(QueueView):
    def get(self, request: Request) -> Response:
        bodies = self.get_messages(request).order_by("-pk").values_list("body", flat=True)[:3]
        return Response({"data": list(map(json.loads, bodies))})


urlpatterns = [
    path("count/<int:order_id>", _Count.as_view()),
    path("messages/count", _CountMessages.as_view()),
    path("save", _Save.as_view()),
    path("samples", _Samples.as_view()),
]
