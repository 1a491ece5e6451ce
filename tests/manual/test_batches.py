"""The examples on batches, and the interfaces that show or receive a batch."""

import html
import io
import shlex

import pytest
from django.http import HttpResponse
from django.test import RequestFactory
from django.utils import timezone
from django.views import View
from rest_framework.views import APIView

from tests.support.actions.builders import OPERATOR, tenant
from tests.support.actions.erasing import gone_on
from tests.support.pages.admin import listed
from tests.support.pages.portal import ROOT, text_of
from tests.support.pages.portal_fixtures import _resolver, visitor
from tests.support.pages.stacks import read_stacks
from tests.support.pipeline.arrays import batching_endpoint, ids_in
from tests.support.pipeline.factories import SECRET, emit_for
from tests.support.pipeline.receiver import headers_of
from webhooks_app import endpoints, event_types
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.erase_events import EventToErase, erase_events
from webhooks_app.db.transactions import open_cursor
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.inbound import WebhookMixin, webhook
from webhooks_app.management.commands.webhooks_receiver import Command
from webhooks_app.models import Attempt, Delivery
from webhooks_app.pages.sent_requests import RequestDisplay
from webhooks_app.worker import inline

__all__ = ["_resolver", "visitor"]

pytestmark = pytest.mark.django_db

BATCH = {"max_events": 100}
URL = "https://a.hooks.test/in"


@pytest.fixture
def requests(receiver):
    """A batch of three events, and a resend of the second."""
    endpoint = batching_endpoint(tenant_id="acme")
    for number in range(3):
        emit_for(endpoint, type=f"order.step{number}", subject=f"order-{number}")
    inline.run()
    resend(OPERATOR, Delivery.objects.order_by("pk")[1])
    return receiver.requests


def post(view, request):
    return view(RequestFactory().post("/", request.body, "application/json", headers=headers_of(request)))


def test_examples_send_and_receive_a_batch(run_example, receiver, wait, settings, capsys):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "STATIC_HOSTS": {"hooks.example.com": ["127.0.0.1"]}}
    settings.SHOP_WEBHOOK_SECRET = run_example("howto/batches.md", "endpoints.create(").created.secret
    view = run_example("howto/batches.md", "@webhook(").receive
    ids = [event.id for event in emit_for("acme", 3)]
    wait(seconds=1)
    wait(seconds=6)
    resend(OPERATOR, Delivery.objects.earliest("pk"))
    assert [post(view, request).status_code for request in receiver.requests] == [204, 200]
    assert capsys.readouterr().out.split() == ids


def test_decorator_keeps_the_events_before_a_failure(requests):
    ids, calls = ids_in(requests[0]), []

    @webhook(SECRET, batch=True)
    def view(request):
        calls.append(request.event["id"])
        return HttpResponse(status=500 if len(calls) == 2 else 204)

    assert [post(view, requests[0]).status_code for _ in range(3)] == [500, 204, 200]
    assert calls == [*ids[:2], *ids[1:]]


@pytest.mark.parametrize("base", [View, APIView])
def test_mixin_handles_each_event_once(requests, base):
    calls = []

    class Receive(WebhookMixin, base):
        webhook_keys = SECRET
        webhook_batch = True

        def post(self, request):
            calls.append(request.event["id"])
            return HttpResponse(status=204)

    assert [post(Receive.as_view(), request).status_code for request in requests] == [204, 200]
    assert calls == ids_in(requests[0])


def test_python_sample_handles_each_event_once(requests, visitor):
    page = visitor("jo@acme").get(f"{ROOT}security/").content.decode()
    _, sample = read_stacks(page)["Django"][-1]
    namespace, handled_ids, events = {}, set(), []
    exec(sample, namespace)
    for request in requests:
        namespace["receive_batch"](request.body, handled_ids, events.append)
    assert [event["id"] for event in events] == ids_in(requests[0])


def test_local_receiver_prints_each_event_once(requests):
    output = io.StringIO()
    command = Command(stdout=output)
    command.secret, command.status, command.accepted_keys = SECRET, 204, set()
    assert [command._receive("POST", "/", headers_of(each), each.body)[0] for each in requests] == [204, 204]
    lines = output.getvalue().splitlines()
    assert len(lines) == 6
    assert lines[-1] == f"Duplicate: {ids_in(requests[1])[0]}"


def test_pages_find_and_show_the_request(requests, visitor, admin_client):
    headers, client = headers_of(requests[0]), visitor("jo@acme")
    deliveries = list(Delivery.objects.order_by("pk"))
    found = client.get(f"{ROOT}deliveries/", {"q": headers["webhook-id"]}).content.decode()
    assert all(delivery.public_id in found for delivery in deliveries)
    assert len(listed(admin_client, "delivery", q=headers["webhook-id"])) == 3
    assert len(listed(admin_client, "attempt", q=headers["webhook-id"])) == 3
    assert len(listed(admin_client, "delivery", q=headers_of(requests[1])["webhook-id"])) == 1
    page = text_of(client.get(f"{ROOT}deliveries/{deliveries[2].public_id}/"))
    for name, value in requests[0].headers:
        assert f"{name}: {value}" in html.unescape(page)
    assert "webhook-delivery-id" not in page
    assert "number 3 of 3" in page
    assert "Request body" not in page
    assert all(event_id in page for event_id in ids_in(requests[0]))


def test_recovery_page_does_not_advise_deduplicating_by_the_header(visitor):
    endpoint = batching_endpoint(tenant_id="acme")
    page = text_of(visitor("jo@acme").get(f"{ROOT}{endpoint.public_id}/recover/"))
    assert "Use each event's id to detect duplicates" in html.unescape(page)
    assert "webhook-id" not in page
    assert "CloudEvent" not in page
    endpoints.update(endpoint, format="cloudevents")
    assert "only within its source" in text_of(visitor("al@acme").get(f"{ROOT}{endpoint.public_id}/recover/"))


def preview_first(actor):
    delivery = Delivery.objects.earliest("pk")
    attempts = list(delivery.attempt_rows.all())
    return RequestDisplay(delivery.endpoint, delivery).preview(actor, attempts, may_sign=False)


def test_curl_command_has_the_whole_body(requests):
    assert requests[0].body.decode() in shlex.split(preview_first(OPERATOR).command)


def test_request_with_a_sensitive_event_is_hidden(requests):
    event_types.event_type("order.step2", permission="orders:read")
    preview = preview_first(tenant())
    assert (preview.batch_body, preview.command) == ("", "")


def test_erasure_removes_the_request_and_its_signature(requests):
    gone_on(erase(OPERATOR, tenant_id="acme", subject="order-2"))
    assert list(Attempt.objects.exclude(signature="").values_list("trigger", flat=True)) == ["manual"]
    assert "cannot be shown" in preview_first(OPERATOR).batch_note


def test_erased_event_is_hidden_even_if_its_outbox_kept_the_body(requests):
    event = EventToErase(Delivery.objects.latest("pk").event_id, is_elsewhere=True)
    with open_cursor("default") as tx:
        erase_events(tx, [event], timezone.now())
    preview = preview_first(OPERATOR)
    assert (preview.batch_body, preview.command) == ("", "")


@pytest.mark.parametrize(
    "options",
    [
        {"format": "raw"},
        {"format": "cloudevents-binary"},
        {"format": "mcp"},
        {"receipts": True},
        {"url": "memory://a.hooks.test/orders"},
        {"url": "https://discord.com/api/webhooks/1/" + "t" * 40},
    ],
)
def test_combination_is_rejected_in_any_order(settings, options):
    hosts = {"*.hooks.test": ["127.0.0.1"], "discord.com": ["127.0.0.1"]}
    settings.WEBHOOKS = settings.WEBHOOKS | {
        "DESTINATIONS": ["memory"],
        "DEV_RECEIVERS": True,
        "STATIC_HOSTS": hosts,
    }
    values = {"url": URL, "event_types": ["*"], "tenant": "acme"}
    with pytest.raises(InvalidRequest, match="batches cannot be combined"):
        endpoints.create(**values | options, batch=BATCH)
    with pytest.raises(InvalidRequest, match="batches cannot be combined"):
        endpoints.update(endpoints.create(**values | options).endpoint, batch=BATCH)
    endpoint = endpoints.create(**values, batch=BATCH).endpoint
    with pytest.raises(InvalidRequest, match="batches cannot be combined"):
        endpoints.update(endpoint, **options)
    assert endpoints.update(endpoint, **options, batch=None).batch is None


def test_pull_endpoint_cannot_batch(settings):
    settings.WEBHOOKS = settings.WEBHOOKS | {"PULL_ENDPOINTS": True}
    with pytest.raises(InvalidRequest, match="does not apply to a pull endpoint"):
        endpoints.create_pull(["*"], tenant="acme", batch=BATCH)


def test_pending_deliveries_in_another_format_prevent_batches(receiver, clock):
    endpoint = endpoints.create(URL, ["*"], tenant="acme", format="raw").endpoint
    emit_for("acme")
    inline.fan_out()
    with pytest.raises(InvalidRequest, match="pending deliveries in an earlier format"):
        endpoints.update(endpoint, format="envelope", batch=BATCH)
    inline.run()
    assert endpoints.update(endpoint, format="envelope", batch=BATCH).batch == {**BATCH, "max_seconds": 5}


def test_portal_offers_batches_only_if_the_project_allows_them(settings, visitor):
    url = f"{ROOT}add/"
    assert 'name="batch"' not in visitor("jo@acme").get(url).content.decode()
    settings.WEBHOOKS = settings.WEBHOOKS | {"PORTAL_OPTIONS": ["batch"]}
    assert 'name="batch"' in visitor("jo@acme").get(url).content.decode()
