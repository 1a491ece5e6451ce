"""A customer sees, tries and chooses the version of each event type."""

import json

import pytest

from tests.conformance.driving import emit_event
from tests.support.api.client import errors
from tests.support.net.servers import reply
from tests.support.pipeline.driving import tick
from tests.support.pipeline.pulling import make_api
from tests.support.renamed_fields import NEW, OLD, deploy
from webhooks_app import endpoints, event_type
from webhooks_app.models import AuditEntry, Endpoint, EndpointState

pytestmark = pytest.mark.django_db
FIRST = {"order.paid": 1}
SECOND = {"order.paid": 2}


@pytest.fixture
def api(product):
    deploy(2, product)
    return make_api("tenant", "acme")


@pytest.fixture
def create(api, consumer, clock):
    def post(**values):
        response = api.post("/webhooks", {"url": consumer.url, "events": ["order.*"], **values})
        clock.advance(seconds=1)
        return response

    return post


@pytest.fixture
def patch(api, clock):
    def update(**values):
        clock.advance(seconds=1)
        response = api.patch(f"/webhooks/{Endpoint.objects.get().public_id}", values)
        clock.advance(seconds=1)
        return response

    return update


def read_requests(consumer):
    bodies = [json.loads(request.body) for request in consumer.requests]
    return [(body["type_version"], body["data"]) for body in bodies]


def test_customer_chooses_a_version_and_switches(create, patch, consumer, emit):
    created = create(event_versions=FIRST).json()
    assert (created["event_versions"], created["api_version"]) == (FIRST, None)
    emit(NEW)
    assert patch(event_versions=SECOND).json()["event_versions"] == SECOND
    emit(NEW)
    assert read_requests(consumer) == [(1, OLD), (2, NEW)]
    entry = AuditEntry.objects.get(action="webhook.updated")
    assert entry.details == {"fields": ["event_versions"], "event_versions": SECOND}


@pytest.mark.parametrize(("before", "after"), [(FIRST, SECOND), (SECOND, FIRST)])
def test_pending_deliveries_get_the_earlier_version(create, patch, consumer, before, after):
    endpoint = create(event_versions=before).json()["id"]
    endpoints.pause(endpoint)
    emit_event(NEW)
    tick()
    patch(event_versions=after)
    endpoints.resume(endpoint)
    tick()
    assert read_requests(consumer) == [(1, OLD)]


@pytest.mark.parametrize("values", [{}, {"event_versions": FIRST}, {"api_version": "latest"}])
@pytest.mark.parametrize("has_converter", [True, False])
def test_values_that_were_read_change_nothing(product, create, patch, values, has_converter):
    created = create(**values).json()
    if not has_converter:
        product(PAYLOAD_CONVERTER=None)
    formats = Endpoint.objects.get().formats
    response = patch(event_versions=created["event_versions"], api_version=created["api_version"])
    assert (response.status_code, response.json()["warnings"]) == (200, [])
    assert Endpoint.objects.get().formats == formats
    assert not AuditEntry.objects.filter(action="webhook.updated").exists()


def test_choice_takes_precedence_over_api_version(create, patch):
    event_type("order.sent", version=2, previous_schemas={1: {"type": "object"}})
    create(event_versions={"order.paid": 1, "order.sent": 1})
    assert len(Endpoint.objects.get().formats) == 1
    updated = patch(api_version="latest", event_versions=FIRST).json()
    assert (updated["api_version"], updated["event_versions"]) == ("2026-10-01", FIRST | {"order.sent": 2})


def test_choice_survives_other_changes_and_a_pin_of_all_subscribers(create, patch):
    create(event_versions=SECOND)
    endpoints.pin_subscribers("order.paid", 1, only=True)
    assert patch(format="cloudevents").json()["event_versions"] == SECOND


@pytest.mark.parametrize(
    ("versions", "has_converter", "message"),
    [
        ({"order.paid": 3}, True, "available versions of order.paid: 1, 2"),
        ({"order.paid": 1}, False, "available versions of order.paid: 2"),
        ({"order.sent": 1}, True, "available versions of order.sent: 2, 3"),
        ({"order.paid": True}, True, "whole numbers"),
        ({"order.paid": "1"}, True, "whole numbers"),
        ({"order.*": 1}, True, "registered event type"),
    ],
)
def test_unavailable_version_is_rejected(product, create, patch, versions, has_converter, message):
    event_type("order.sent", version=3, previous_schemas={2: {"type": "object"}})
    if not has_converter:
        product(PAYLOAD_CONVERTER=None)
    rejected = create(event_versions=versions)
    create()
    for response in (rejected, patch(event_versions=versions)):
        assert response.status_code == 400
        assert message in str(errors(response))


def test_catalog_lists_the_available_versions(api, product):
    assert api.get("/event-types").json()["data"][0]["versions"] == [1, 2]
    product(PAYLOAD_CONVERTER=None)
    assert api.get("/event-types").json()["data"][0]["versions"] == [2]


def test_api_version_of_an_old_body_gives_a_warning(create, patch):
    [warning] = create(api_version="2026-10-01").json()["warnings"]
    assert 'version 2 of "order.paid"' in warning
    assert "event_versions" in warning
    patch(api_version=None, event_versions=FIRST)
    assert patch(api_version="2026-10-01").json()["warnings"] == [warning]
    for values in ({"api_version": "latest"}, {"api_version": "2026-10-01", "event_versions": FIRST}):
        assert warning not in create(**values).json()["warnings"]


def test_switch_warns_about_fields_that_the_version_lacks(create, patch):
    create(event_versions=FIRST, payload_mode="snapshot", fields=["total"], filter={"data.total": "1"})
    warnings = patch(event_versions=SECOND).json()["warnings"]
    assert 'The selected field "total" is not in version 2 of "order.paid".' in warnings
    assert any("data.total" in warning for warning in warnings)


@pytest.mark.parametrize("options", [{}, {"api_version": "latest"}])
@pytest.mark.parametrize(("before", "tried"), [(1, 2), (2, 1)])
def test_example_of_another_version_changes_nothing(api, create, consumer, options, before, tried):
    endpoint = create(event_versions={"order.paid": before}, **options).json()["id"]
    consumer.answer(reply(400))
    attempt = api.post(f"/webhooks/{endpoint}/test", {"event_type": "order.paid", "version": tried}).json()
    assert attempt["http_status"] == 400
    assert read_requests(consumer) == [(tried, OLD if tried == 1 else NEW)]
    assert endpoints.get(endpoint).event_versions == {"order.paid": before}
    assert EndpointState.objects.get().test_failed_at is None


@pytest.mark.parametrize(
    ("body", "message"),
    [({"version": 1}, "event_type"), ({"event_type": "order.paid", "version": 3}, "order.paid: 1, 2")],
)
def test_example_of_an_unavailable_version_is_rejected(api, create, consumer, body, message):
    response = api.post(f"/webhooks/{create().json()['id']}/test", body)
    assert message in str(errors(response))
    assert consumer.requests == []
