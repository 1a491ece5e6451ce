"""What the portal's tests and examples send, and what a successful test proves."""

import json
import re

import pytest
from django.urls import reverse
from jsonschema_rs import Draft202012Validator

from tests.portal.signatures import SECRET, create, deliver, read, receiver, run_test, verify_with
from tests.support.api.client import Api
from tests.support.net.receiver import Reply
from tests.support.pages.admin import page_url
from tests.support.pipeline.fixtures import clock
from webhooks_app import endpoints, event_types
from webhooks_app.models import Attempt

__all__ = ["clock", "receiver"]

PLAIN = {"message": "hello"}
REJECTED = "A test succeeded, but the latest real event failed"


@pytest.fixture
def customer(visitor):
    return visitor("jo@acme")


def read_data(receiver):
    return json.loads(receiver.posts[-1].body)["data"]


@pytest.mark.real_clock
@pytest.mark.parametrize("format", ["envelope", "cloudevents", "cloudevents-binary"])
def test_receiver_that_encodes_the_body_again_fails(receiver, customer, format):
    endpoint = create(receiver, secret=SECRET, format=format)
    receiver.on("in", verify_with(SECRET))
    page = read(customer, run_test(customer, endpoint))
    assert "is ready" in page
    assert "café" in page
    assert "rules have changed" not in page

    def compare_encoded(post):
        encoded = json.dumps(json.loads(post.body), separators=(",", ":")).encode()
        return Reply(200 if encoded == post.body else 401)

    receiver.on("in", compare_encoded)
    assert "The test failed" in read(customer, run_test(customer, endpoint))


def test_receiver_can_store_the_test_in_latin_1(receiver, customer):
    run_test(customer, create(receiver))
    text = json.dumps(read_data(receiver), ensure_ascii=False)
    assert text.encode("latin-1", "replace").decode("latin-1") == text


def test_published_schema_accepts_any_test_data(receiver, customer):
    """Customers' validators were generated from earlier documents, which did not restrict the data either."""
    document = customer.get(re.search('href="([^"]*)"[^>]*>\\s*Download ', read_events(customer))[1]).json()
    schema = {**document["components"]["schemas"]["WebhookTestEvent"], "components": document["components"]}
    assert schema["properties"]["data"] == {}
    run_test(customer, create(receiver))
    Draft202012Validator(schema).validate(json.loads(receiver.posts[0].body))


def read_events(customer, schema=None):
    event_types.event_type("order.paid", schema=schema)
    return read(customer, "/portal/events/")


def test_other_tests_keep_their_data(receiver, customer, configure):
    endpoint = create(receiver)
    Api(client=customer).post(f"/webhooks/{endpoint.public_id}/test", {})
    assert read_data(receiver) == PLAIN
    run_test(customer, create(receiver, format="slack"))
    assert "caf" not in receiver.posts[-1].body.decode()
    configure(URL_CHANGE="disable")
    endpoints.update(endpoint, url=receiver.url("moved"))
    assert "is ready" in read(customer, run_test(customer, endpoint))
    assert (len(receiver.posts), read_data(receiver)) == (3, PLAIN)


@pytest.mark.parametrize("status", [400, 401, 503])
def test_only_a_delivery_confirms_that_failures_have_ended(receiver, customer, admin_client, clock, status):
    endpoint = create(receiver, policy_overrides={"waits": []})
    receiver.status = status
    deliver()
    clock.advance(seconds=60)
    receiver.status = 200
    result = run_test(customer, endpoint)

    def read_pages():
        portal = [read(customer, url) for url in (result, "/portal/", f"/portal/{endpoint.public_id}/")]
        urls = ("/admin/webhooks_app/", "/admin/webhooks_app/endpoint/", page_url("endpoint", endpoint.pk))
        return [*portal, *(read(admin_client, url) for url in urls)]

    for page in read_pages():
        assert REJECTED in page
        about_endpoints = page.partition("<h2>System status</h2>")[0]
        assert not re.search(r"is ready|[Ww]orking again|</svg>\s*Working\s*<", about_endpoints)
    assert "Recover 1" in read(customer, result)
    clock.advance(seconds=60)
    assert deliver().state == "delivered"
    assert not any(REJECTED in page for page in read_pages())


def require(**properties):
    return {"type": "object", "required": list(properties), "properties": properties}


@pytest.mark.parametrize(
    "schema",
    [
        {"type": "object"},
        require(id={"type": "integer", "minimum": 5}, at={"type": "string", "format": "date-time"}),
        require(lines={"type": "array", "minItems": 1, "items": require(kind={"enum": ["a", "b"]})}),
    ],
)
def test_type_without_an_example_shows_and_sends_valid_data(receiver, customer, schema):
    endpoint = create(receiver)
    shown = re.search(r"(?s)<pre[^>]*>(\{.*?)</pre>", read_events(customer, schema))[1]
    fields = {"webhook": endpoint.public_id, "event_type": "order.paid"}
    result = customer.post(reverse("webhooks_portal:example"), fields).url
    Draft202012Validator(schema).validate(read_data(receiver))
    assert json.loads(shown)["data"] == read_data(receiver)
    assert "rules have changed" not in read(customer, result)
    Api(client=customer).post(f"/webhooks/{endpoint.public_id}/test", {"event_type": "order.paid"})
    assert (len(receiver.posts), read_data(receiver)) == (2, json.loads(shown)["data"])


def test_no_example_is_offered_if_none_can_be_made_up(receiver, customer):
    endpoint = create(receiver)
    page = read_events(customer, require(code={"type": "string", "pattern": "^[A-Z]{2}-[0-9]+$"}))
    assert "<code>code</code>" in page
    assert not re.search('Send example event|Fields and example|"data"', page)
    response = customer.post(
        reverse("webhooks_portal:example"), {"webhook": endpoint.public_id, "event_type": "order.paid"}
    )
    assert 400 <= response.status_code < 500
    assert not Attempt.objects.exists()


def test_corrected_url_needs_a_delivery_too(receiver, customer, clock):
    endpoint = create(receiver, policy_overrides={"waits": []})
    receiver.status = 404
    deliver()
    clock.advance(seconds=60)
    receiver.status = 200
    endpoints.update(endpoint, url=receiver.url("corrected"))
    page = read(customer, run_test(customer, endpoint))
    assert "is ready" not in page
    assert REJECTED in page
