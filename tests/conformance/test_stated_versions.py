"""A request states the version of its data, and waits if the data cannot be converted."""

import json

import pytest
from django.core import mail
from django.core.management import call_command

from tests.conformance.driving import emit_event
from tests.support.actions.builders import OPERATOR
from tests.support.pipeline.driving import tick
from tests.support.pipeline.pulling import make_api
from tests.support.renamed_fields import NEW, OLD, deploy
from webhooks_app import endpoints, event_type, event_types
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, OutboxEntry
from webhooks_app.ops import problems
from webhooks_app.ops.doctor import Level, run_diagnostics, versions
from webhooks_app.ops.overview import build_overview

pytestmark = pytest.mark.django_db
KINDS = {
    "single": {},
    "batch": {"batch": {"max_events": 10, "max_seconds": 1}},
    "filter": {"filter": {"data.total": OLD["total"]}},
    "cloudevents": {"format": "cloudevents"},
    "pull": {},
}


@pytest.fixture(autouse=True)
def _first_version(product):
    product(PULL_ENDPOINTS=True)
    deploy(1, product)


@pytest.fixture
def subscribe(consumer, clock):
    """Return a function that creates an endpoint, and returns a function that lists its events."""

    def create(kind, **options):
        options = KINDS[kind] | options
        if kind == "pull":
            endpoint = endpoints.create_pull(["order.*"], "acme", **options)[0]
        else:
            endpoint = endpoints.create(consumer.url, ["order.*"], "acme", **options)[0]
        clock.advance(seconds=1)
        pulled = []

        def receive(rounds=2):
            for _ in range(rounds):
                clock.advance(minutes=31)
                tick()
                if kind == "pull" and (messages := endpoints.pull(endpoint)):
                    pulled.extend(messages)
                    endpoints.ack(endpoint, [message.id for message in messages])
            bodies = [json.loads(request.body) for request in pulled or consumer.requests]
            return [event for body in bodies for event in (body if kind == "batch" else [body])]

        return receive

    return create


def read_version(event):
    return event.get("typeversion" if "specversion" in event else "type_version")


@pytest.mark.parametrize("kind", ["single", "batch", "pull", "cloudevents"])
@pytest.mark.parametrize(
    ("pin", "emitted", "expected"),
    [(None, 1, (None, OLD)), (None, 2, (2, NEW)), (1, 2, (1, OLD)), (2, 1, (2, NEW)), (2, 2, (2, NEW))],
)
def test_body_states_its_version(product, subscribe, kind, pin, emitted, expected):
    deploy(pin or 1, product)
    receive = subscribe(kind, api_version="latest" if pin else None)
    deploy(emitted, product)
    emit_event(OLD if emitted == 1 else NEW)
    deploy(2, product)
    assert [(read_version(event), event["data"]) for event in receive()] == [expected]
    assert not any(b"type_version" in bytes(entry.body) for entry in OutboxEntry.objects.all())


def test_replay_with_a_new_id_states_its_version_once(product, consumer, emit):
    deploy(2, product)
    endpoint = endpoints.create(consumer.url, ["order.*"], "acme").endpoint
    endpoints.replay(endpoint, [emit(NEW | {"api_version": "x"})], webhook_id="new")
    tick()
    assert [request.body.count(b'"type_version":2,') for request in consumer.requests] == [1, 1]


def test_stored_event_states_its_version_in_the_api(product):
    deploy(2, product)
    path = f"/events/{emit_event(NEW)}"
    api = make_api()
    assert api.get(path).json()["type_version"] == 2
    tick()
    assert api.get(path).json()["type_version"] == 2


def test_event_without_a_recorded_version_is_not_labeled_with_the_pin(product, subscribe):
    deploy(2, product)
    receive = subscribe("single", api_version="latest")
    event_types._types.clear()
    emit_event(OLD)
    deploy(2, product, API_VERSION="2027-01-01")
    assert [(read_version(event), event["data"]) for event in receive()] == [(None, OLD)]


@pytest.mark.parametrize("kind", KINDS)
def test_delivery_waits_for_a_missing_converter(product, subscribe, kind):
    receive = subscribe(kind, api_version="latest", policy="quick")
    deploy(2, product, PAYLOAD_CONVERTER=None)
    emit_event(NEW)

    assert receive(12) == []
    assert list(Delivery.objects.values_list("state", "step")) == [("pending", 0)]
    assert set(Attempt.objects.values_list("error", "detail")) == {("internal_error", "missing_converter")}
    state = EndpointState.objects.get()
    assert (state.enabled, state.consecutive_failures, state.breaker) == (True, 0, "closed")
    assert mail.outbox == []

    deploy(2, product)
    assert [(read_version(event), event["data"]) for event in receive()] == [(1, OLD)]


@pytest.mark.parametrize(("pin", "emitted"), [(1, 2), (2, 1)])
@pytest.mark.slow
def test_operator_is_notified_while_other_types_are_delivered(product, subscribe, pin, emitted):
    deploy(pin, product)
    receive = subscribe("single", api_version="latest")
    deploy(emitted, product)
    emit_event(OLD if emitted == 1 else NEW)
    deploy(2, product, PAYLOAD_CONVERTER=None)
    for _ in range(3):
        emit_event({}, type="order.sent")
        events = receive(1)
    assert [event["type"] for event in events] == ["order.sent"] * 3

    def list_reports():
        findings = [*run_diagnostics(), *build_overview().findings]
        return [
            *(finding.fix for finding in findings if finding.level is Level.FAILED),
            *(problem.section.details for problem in problems.find_problems(db_now()).values()),
        ]

    assert sum("PAYLOAD_CONVERTER" in report for report in list_reports()) == 3
    deploy(2, product)
    assert not any("PAYLOAD_CONVERTER" in report for report in list_reports())


def test_test_and_resend_without_a_converter_do_not_count_against_the_endpoint(product, consumer, emit):
    endpoint = endpoints.create(consumer.url, ["order.*"], "acme", api_version="latest").endpoint
    deploy(2, product, PAYLOAD_CONVERTER=None)
    emit(NEW)
    attempts = [endpoints.test(endpoint, event_type="order.paid"), resend(OPERATOR, Delivery.objects.get())]
    assert [attempt.detail for attempt in attempts] == ["missing_converter"] * 2
    assert consumer.requests == []
    assert EndpointState.objects.get().test_failed_at is None


def test_new_api_version_alone_needs_no_converter(product, subscribe):
    event_type("user.made", version=2)
    receive = subscribe("single", api_version="latest")
    product(API_VERSION="2027-01-01")
    emit_event(OLD)
    assert [(event["api_version"], event["data"]) for event in receive()] == [("2026-10-01", OLD)]
    assert list(versions.check_converter()) == []


@pytest.mark.parametrize("kind", ["single", "batch", "pull"])
@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.slow
def test_wait_outlasts_the_retry_window(product, subscribe, kind, ordering):
    receive = subscribe(kind, api_version="latest", ordering=ordering, policy_overrides={"window": 7_200})
    deploy(2, product, PAYLOAD_CONVERTER=None)
    ids = [emit_event(NEW), emit_event(NEW)]

    assert receive(10) == []
    assert list(Delivery.objects.values_list("state", "step")) == [("pending", 0)] * 2

    deploy(2, product)
    assert sorted(event["id"] for event in receive()) == sorted(ids)


def test_wait_ends_with_the_time_to_live(product, subscribe):
    receive = subscribe(
        "single", api_version="latest", policy_overrides={"window": 7_200, "time_to_live": 7_200}
    )
    deploy(2, product, PAYLOAD_CONVERTER=None)
    emit_event(NEW)
    receive(6)
    assert Delivery.objects.get().state == "expired"


@pytest.mark.parametrize("kind", ["single", "batch", "pull"])
@pytest.mark.parametrize("queued_by", ["fan-out", "fan-out while paused", "replay"])
@pytest.mark.slow
def test_filter_is_applied_once_the_event_can_be_converted(product, subscribe, clock, kind, queued_by):
    receive = subscribe(kind, api_version="latest", filter={"data.total": OLD["total"]})
    endpoint = Endpoint.objects.get()
    deploy(2, product, **({} if queued_by == "replay" else {"PAYLOAD_CONVERTER": None}))
    if queued_by == "fan-out while paused":
        endpoints.pause(endpoint)
    unwanted_id = emit_event(NEW | {"amount": "1.00"})
    if queued_by == "replay":
        assert receive(1) == []
        deploy(2, product, PAYLOAD_CONVERTER=None)
        endpoints.replay(endpoint, [unwanted_id])
        assert receive(1) == []
        deploy(2, product)
    wanted_id = emit_event(NEW)
    tick()

    deploy(2, product)
    endpoints.resume(endpoint)
    assert [event["id"] for event in receive()] == [wanted_id]
    assert Delivery.objects.get(event__public_id=unwanted_id).state == "cancelled"


def test_filter_that_ignores_the_data_needs_no_converter(product, subscribe):
    receive = subscribe("single", api_version="latest", filter={"type": "order.sent"}, ordering="fifo")
    deploy(2, product, PAYLOAD_CONVERTER=None)
    emit_event(NEW)
    emit_event({}, type="order.sent")
    assert [event["type"] for event in receive()] == ["order.sent"]


@pytest.mark.parametrize("schema", [None, {"type": "object"}])
@pytest.mark.parametrize("is_pinned_before", [False, True])
@pytest.mark.parametrize(
    "options", [{"api_version": "latest"}, {"payload_mode": "snapshot", "fields": ["n"]}]
)
def test_version_without_earlier_schemas_is_sent_only_if_the_pin_has_it(
    subscribe, clock, *, schema, is_pinned_before, options
):
    """A pin does not show whether the type had version 1 then, or has been added since."""
    event_type("order.sent", version=1 if is_pinned_before else 3, schema=schema)
    receive = subscribe("single", **options)
    del event_types._types["order.sent"]
    event_type("order.sent", version=3, schema=schema)
    emit_event({"n": 1}, type="order.sent")
    if is_pinned_before:
        assert receive(1) == []
        (finding,) = versions.check_converter()
        assert "--upgrade" in finding.fix
        call_command("webhooks_pin", "--all", "--type", "order.sent", "--to", "3", "--upgrade", "--yes")
        clock.advance(seconds=1)
        emit_event({"n": 1}, type="order.sent")
    assert [(read_version(event), event["data"]) for event in receive()] == [(3, {"n": 1})]
