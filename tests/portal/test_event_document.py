"""The OpenAPI document on the Event types page. `tests/customers/generated_types` runs its commands."""

import re

import pytest
from django.urls import include, path, reverse
from openapi_spec_validator import validate

from tests.support.schema_grid.validation import compile_schema, get_request_content
from tests.support.schemas import INTEGER, LARGE, STRING, record, ref
from webhooks_app import Actor, event_type
from webhooks_app.event_types.published import find_valid_example

# This module is also the URLconf of a project that does not include the REST API.
urlpatterns = [path("hooks/", include("webhooks_app.portal.urls"))]


def resolve_reader_of_messages(request):
    return Actor("user", "1", "tenant", "acme", permissions={"webhooks:read", "messages:read"})


def download(client):
    page = client.get(reverse("webhooks_portal:events")).text
    return client.get(re.search(r'href="([^"]*)"[^>]*>\s*Download ', page)[1])


def list_project_types(document):
    return [name for name in document["webhooks"] if not name.startswith("webhook.")]


def test_document_has_only_the_types_that_the_user_may_see(visitor, settings):
    event_type("order.paid", schema=record(id=INTEGER))
    event_type("invoice.sent", schema=record(id=INTEGER), retired=True)
    event_type(
        "message.received",
        permission="messages:read",
        version=2,
        schema=record(a=ref("Secret"), b=ref("Secret")) | {"$defs": {"Secret": record(text=STRING)}},
        previous_schemas={1: record(secret=STRING)},
    )
    client = visitor("jo@acme!")
    response = download(client)
    assert list_project_types(response.json()) == ["order.paid"]
    assert not re.search("message.?received|secret|invoice", response.text, re.IGNORECASE)
    assert "private" in response["Cache-Control"]

    settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": f"{__name__}.resolve_reader_of_messages"}
    document = download(client).json()
    assert list_project_types(document) == ["message.received", "order.paid"]
    assert {"MessageReceivedSecret", "MessageReceivedV1Event"} <= document["components"]["schemas"].keys()


def test_document_requires_a_customer(client, visitor):
    url = reverse("webhooks_portal:event_document")
    assert client.get(url).status_code == 302
    assert visitor("staff").get(url).status_code == 403


@pytest.mark.urls(__name__)
def test_project_without_the_rest_api(visitor):
    event_type("order.paid", schema=record(id=INTEGER), example={"id": 7})
    response = download(visitor("jo@acme"))
    assert response["Content-Disposition"] == 'attachment; filename="webhook-events.json"'
    assert response.json()["paths"] == {}
    assert "/v1/" not in response.text
    validate(response.json())


def test_page_names_types_that_exist(visitor):
    event_type("order.paid", version=2, schema=record(id=INTEGER), previous_schemas={1: record(id=STRING)})
    client = visitor("jo@acme")
    names = set(
        re.findall(r"<code>(OrderPaid\w*)</code>", client.get(reverse("webhooks_portal:events")).text)
    )
    assert len(names) == 4
    assert names <= download(client).json()["components"]["schemas"].keys()


def test_similar_names_get_distinct_classes(visitor):
    names = ["a.b", "a-b", "A.B", "ab", "a.b.cloud", "a", "1.a"]
    for name in names:
        fields = record(x=ref("event"), y=ref("event"), z=ref("BData"), zz=ref("BData"))
        event_type(name, schema=fields | {"$defs": {"event": {"const": name}, "BData": {}}})
    document = download(visitor("jo@acme")).json()
    classes = [re.sub("[^a-z0-9]", "", name.lower()) for name in document["components"]["schemas"]]
    assert len(classes) == len(set(classes))
    for name in names:
        media = get_request_content(document, name)["application/json"]
        validator = compile_schema(media["schema"], document)
        bodies = {
            other: media["example"] | {"data": dict.fromkeys(["x", "y", "z", "zz"], other)} for other in names
        }
        assert [other for other, body in bodies.items() if validator.is_valid(body)] == [name]


@pytest.mark.slow
@pytest.mark.parametrize("shape", LARGE)
def test_large_schema_with_redaction(visitor, settings, shape):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REDACT": {"*": {"id": "hash", "p1.id": "drop"}}}
    event_type("a.b", schema=LARGE[shape](INTEGER))
    assert list_project_types(download(visitor("jo@acme")).json()) == ["a.b"]


@pytest.mark.parametrize("shape", LARGE)
def test_no_example_is_made_up_for_a_schema_that_would_explode(shape):
    """Of a product of unions, only the first branches are needed."""
    event = event_type("a.b", schema=LARGE[shape](INTEGER))
    assert (find_valid_example(event) is not None) == (shape == "product")


def test_recursive_schema_gets_an_example():
    schema = record(id=INTEGER, replies={"type": "array", "items": {"$ref": "#"}})
    schema["default"] = {"$ref": "https://example.com/1"}
    assert find_valid_example(event_type("a.b", schema=schema)) == {"id": 1, "replies": []}


def test_page_says_why_the_example_lacks_a_personal_field(visitor):
    example = {"id": 7, "email": "buyer@example.com"}
    event_type("order.paid", schema=record(id=INTEGER, email=STRING), personal=["email"], example=example)
    page = visitor("jo@acme").get(reverse("webhooks_portal:events")).text
    assert "buyer@example.com" not in page
    assert re.search(r"opted in to them:\s*<code>email</code>", page)
