"""Receiving views handle each authentic event exactly once, even with concurrent requests."""

import json
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from typing import Any

import pytest
import standardwebhooks
from django.contrib.auth.models import Group, User
from django.db import IntegrityError, transaction
from django.db.models.signals import post_save
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory
from rest_framework.response import Response
from rest_framework.views import APIView

from webhooks_app import connect_model
from webhooks_app.connect import bindings
from webhooks_app.core.signing.keys import SecretError
from webhooks_app.inbound import WebhookMixin, webhook
from webhooks_app.models import ReceivedEvent

SECRET = "whsec_" + "QUJD" * 8
BODY = json.dumps({"id": "evt_1", "type": "order.paid", "data": {"name": "acme"}})


@webhook(SECRET, source="shop")
def handle(request: Any) -> HttpResponse:
    Group.objects.create(name=request.event["data"]["name"])
    return HttpResponse(status=int(request.GET.get("status", 204)))


class Handle(WebhookMixin, APIView):
    webhook_keys = (SECRET,)
    webhook_source = "shop"

    def post(self, request: Any) -> Response:
        Group.objects.create(name=request.data["data"]["name"])
        assert request.webhook.id == "evt_1"
        return Response(status=int(request.query_params.get("status", 204)))


VIEWS = pytest.mark.parametrize("view", [handle, Handle.as_view()], ids=["function", "DRF"])
View = Callable[[HttpRequest], HttpResponse]


def signed_request(path: str = "/in", *, body: str = BODY, id: str = "evt_1") -> HttpRequest:
    now = datetime.now(UTC)
    headers = {
        "webhook-id": id,
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": standardwebhooks.Webhook(SECRET).sign(id, now, BODY),
    }
    return RequestFactory().post(path, body, content_type="application/json", headers=headers)


@VIEWS
@pytest.mark.django_db
def test_an_event_is_handled_once(view: View) -> None:
    assert [view(signed_request()).status_code for _ in range(3)] == [204, 200, 200]
    assert Group.objects.count() == 1
    assert ReceivedEvent.objects.get().event_id == "evt_1"


@VIEWS
@pytest.mark.django_db
def test_unauthentic_request_is_rejected(view: View) -> None:
    response = view(signed_request(body=BODY + " "))
    assert (response.status_code, json.loads(response.content)["code"]) == (401, "no_match")
    assert not ReceivedEvent.objects.exists()


@VIEWS
@pytest.mark.django_db
def test_rejected_event_is_handled_when_retried(view: View) -> None:
    assert view(signed_request("/in?status=503")).status_code == 503
    assert not Group.objects.exists()
    assert view(signed_request()).status_code == 204
    assert Group.objects.exists()


@pytest.mark.django_db
def test_failing_view_is_rolled_back() -> None:
    @webhook(lambda request: SECRET)
    def fail(request: Any) -> HttpResponse:
        Group.objects.create(name="acme")
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail(signed_request())
    assert not Group.objects.exists()
    assert not ReceivedEvent.objects.exists()


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_duplicates_are_handled_once() -> None:
    """The second request waits for the first and then detects the duplicate."""
    started, codes = threading.Event(), []

    @webhook(SECRET)
    def slow(request: Any) -> HttpResponse:
        Group.objects.create(name="acme")
        started.set()
        time.sleep(0.2)  # The other request is in progress.
        return HttpResponse(status=204)

    def call() -> None:
        from django.db import connection

        codes.append(slow(signed_request()).status_code)
        connection.close()

    threads = [threading.Thread(target=call) for _ in range(2)]
    threads[0].start()
    assert started.wait(10)
    threads[1].start()
    for thread in threads:
        thread.join(20)
    assert sorted(codes) == [200, 204]
    assert Group.objects.count() == 1


@pytest.mark.django_db
def test_one_sender_cannot_hide_the_events_of_another() -> None:
    """Two senders can use the same event ID."""
    seen = []

    @webhook(lambda _: SECRET, source=lambda request: request.GET["from"])
    def view(request: HttpRequest) -> HttpResponse:
        seen.append(request.GET["from"])
        return HttpResponse()

    for sender in ("a", "b", "a"):
        assert view(signed_request(f"/in?from={sender}")).status_code == 200
    assert seen == ["a", "b"]


@pytest.mark.django_db
def test_each_view_sees_an_event_that_several_webhooks_get() -> None:
    seen = []

    def first(request: HttpRequest) -> HttpResponse:
        seen.append("first")
        return HttpResponse()

    def second(request: HttpRequest) -> HttpResponse:
        seen.append("second")
        return HttpResponse()

    for view in (first, second, first):
        webhook(SECRET)(view)(signed_request())
    assert seen == ["first", "second"]


def test_invalid_arguments_fail_at_startup() -> None:
    with pytest.raises(ValueError, match="each scheme must be one of"):
        webhook(SECRET, schemes=["rfc9421-es256"])
    with pytest.raises(SecretError):
        webhook("whsec_x")


def build_catching_view(*, writes_first=True, block=nullcontext, status=204):
    @webhook(SECRET, source="shop")
    def view(request):
        if writes_first:
            Group.objects.create(name="acme")
        with suppress(IntegrityError), block():
            Group.objects.create(name="taken")
        return HttpResponse(status=status)

    Group.objects.create(name="taken")
    return view


@pytest.mark.django_db
def test_view_cannot_confirm_an_event_whose_rows_are_rolled_back():
    with pytest.raises(transaction.TransactionManagementError, match=r"caught .* own transaction") as raised:
        build_catching_view()(signed_request())
    assert isinstance(raised.value.__cause__, IntegrityError)
    assert not ReceivedEvent.objects.exists()


@pytest.mark.parametrize(
    ("options", "status", "names"),
    [
        ({"block": transaction.atomic}, 204, {"acme", "taken"}),
        ({"writes_first": False}, 204, {"taken"}),
        ({"status": 409}, 409, {"taken"}),
    ],
    ids=["own block", "nothing to lose", "rejected"],
)
@pytest.mark.django_db
def test_view_can_catch_a_database_error_if_no_confirmed_row_is_lost(options, status, names):
    assert build_catching_view(**options)(signed_request()).status_code == status
    assert set(Group.objects.values_list("name", flat=True)) == names


@pytest.mark.django_db
def test_view_can_roll_back_on_purpose():
    @webhook(SECRET)
    def dry_run(request):
        Group.objects.create(name="acme")
        with suppress(IntegrityError), transaction.atomic():
            Group.objects.create(name="acme")
        transaction.set_rollback(True)
        return HttpResponse(status=204)

    assert dry_run(signed_request()).status_code == 204
    assert not Group.objects.exists()


@pytest.mark.django_db
def test_view_can_catch_an_error_after_it_has_rolled_back_its_only_write():
    @webhook(SECRET)
    def view(request):
        with suppress(KeyError), transaction.atomic():
            Group.objects.create(name="acme")
            raise KeyError
        with suppress(IntegrityError):
            Group.objects.create(name=None)
        return HttpResponse(status=204)

    assert view(signed_request()).status_code == 204


def catch_invalid_value(**_):
    with suppress(ValueError):
        User.objects.create(pk="not a number")


def roll_back(**_):
    transaction.set_rollback(True)


@pytest.mark.parametrize(
    ("receiver", "is_connected"),
    [(catch_invalid_value, False), (catch_invalid_value, True), (roll_back, True)],
)
@pytest.mark.django_db
def test_receiver_cannot_silently_undo_the_rows_of_a_view(receiver, is_connected, request):
    request.addfinalizer(bindings.registry.clear)
    if is_connected:
        connect_model(Group, events={"created": "group.created"}, serializer=str)
    post_save.connect(receiver, Group)
    request.addfinalizer(lambda: post_save.disconnect(receiver, Group))
    with pytest.raises(transaction.TransactionManagementError):
        handle(signed_request())
