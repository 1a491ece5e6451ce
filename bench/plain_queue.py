"""The plain DRF views that a team would write for its consumers. They neither sign nor record attempts."""

import json
from datetime import timedelta
from typing import Any

from django.db import transaction
from django.urls import path
from django.utils import timezone
from rest_framework import serializers
from rest_framework.exceptions import PermissionDenied
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from bench import sample
from bench.models import Queue, QueuedMessage


def fill(token: str, count: int) -> None:
    """Create a queue with this many messages."""
    queue = Queue.objects.create(token=token)
    body = json.dumps(sample.data())
    QueuedMessage.objects.bulk_create(QueuedMessage(queue=queue, body=body) for _ in range(count))


class _MessageSerializer(serializers.ModelSerializer):
    class Meta:
        model = QueuedMessage
        fields = ("id", "body", "due_at")


class QueueView(APIView):
    """A view that authenticates a queue's token."""

    authentication_classes = ()

    def get_messages(self, request: Request) -> Any:
        """Return the caller's unfinished messages, or raise PermissionDenied."""
        queue = Queue.objects.filter(token=request.headers["Authorization"].removeprefix("Bearer ")).first()
        if queue is None:
            raise PermissionDenied
        return QueuedMessage.objects.filter(queue=queue, is_done=False)


class _Pull(QueueView):
    def post(self, request: Request) -> Response:
        now = timezone.now()
        due = self.get_messages(request).filter(due_at__lte=now).order_by("pk")
        with transaction.atomic():
            messages = list(due.select_for_update(skip_locked=True)[: request.data["limit"]])
            due.filter(pk__in=[message.pk for message in messages]).update(due_at=now + timedelta(minutes=1))
        return Response({"data": _MessageSerializer(messages, many=True).data})


class _Acknowledge(QueueView):
    def post(self, request: Request) -> Response:
        self.get_messages(request).filter(pk__in=request.data["ids"]).update(is_done=True)
        return Response({"acknowledged": request.data["ids"]})


urlpatterns = [path("pull", _Pull.as_view()), path("ack", _Acknowledge.as_view())]
