"""Published schemas keep their meaning, and their size is proportional to the registered schema."""

import json
import re
from urllib.parse import urljoin

import pytest
from django.urls import reverse
from jsonschema import Draft202012Validator
from openapi_spec_validator import validate

from tests.support.api.client import ROOT
from tests.support.schemas import INTEGER, LARGE, STRING, mesh, record, ref
from webhooks_app import event_type
from webhooks_app.exceptions import ConfigurationError


def published_validators(client, name):
    """Return an independent validator for the data in each of the three documents."""
    openapi, asyncapi = (client.get(f"{ROOT}/{kind}.json").json() for kind in ("openapi", "asyncapi"))
    hook = openapi["webhooks"][name]["post"]["requestBody"]["content"]["application/json"]["schema"]
    (message,) = (
        each for each in asyncapi["channels"]["webhook"]["messages"].values() if each["name"] == name
    )
    return [
        Draft202012Validator(client.get(f"{ROOT}/schemas/{name}.json").json()),
        Draft202012Validator(hook["properties"]["data"] | {"components": openapi["components"]}),
        Draft202012Validator(
            message["payload"]["properties"]["data"] | {"components": asyncapi["components"]}
        ),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("shape", LARGE)
def test_size_of_public_documents_is_linear(client, shape):
    paths = ["schemas/a.b.json", "openapi.json", "asyncapi.json", "docs/", "docs/events/"]
    before = {path: len(client.get(f"{ROOT}/{path}").content) for path in paths}
    schema = LARGE[shape](STRING)
    with pytest.raises(ConfigurationError, match="not in its schema"):
        event_type("a.b", schema=schema, personal=["typo"])
    event_type("a.b", schema=schema)
    for path in paths:
        response = client.get(f"{ROOT}/{path}")
        assert response.status_code == 200
        assert len(response.content) - before[path] < 3 * len(json.dumps(schema)) + 5_000


@pytest.mark.parametrize(
    ("field", "rest"),
    [
        ({"$ref": "#user"}, {"$defs": {"u": {"$anchor": "user", **STRING}}}),
        ({"$dynamicRef": "#user"}, {"$defs": {"u": {"$dynamicAnchor": "user", **STRING}}}),
        (ref("a~1b~0c%20d"), {"$defs": {"a/b~c d": STRING}}),
        (ref("u/anyOf/1"), {"$defs": {"u": {"anyOf": [INTEGER, STRING]}}}),
        ({"$ref": "#/definitions/u"}, {"definitions": {"u": STRING}}),
        ({"$ref": "#/components/schemas/u"}, {"components": {"schemas": {"u": STRING}}}),
        ({"$ref": "u.json"}, {"$id": "https://example.com/a", "$defs": {"u": {"$id": "u.json", **STRING}}}),
        (ref("u"), {"$defs": {"v": INTEGER, "u": {"$id": "urn:x:u", **ref("v"), "$defs": {"v": STRING}}}}),
        (ref("u") | {"type": ["string", "integer"]}, {"$defs": {"u": STRING}}),
        ({"anyOf": [STRING, ref("u")]}, {"$defs": {"u": False}}),
        (STRING | {"examples": [{"$ref": "https://example.com/data"}]}, {}),
    ],
)
def test_references_resolve_as_in_the_validator(client, field, rest):
    registered = event_type("a.b", schema=record(u=field, again={"$ref": "#/properties/u"}) | rest)
    for validator in (registered.validator, *published_validators(client, "a.b")):
        assert validator.is_valid({"u": "x", "again": "x"})
        assert not validator.is_valid({"u": 1, "again": "x"})
        assert not validator.is_valid({"u": "x", "again": 1})


def test_reference_without_a_target_is_rejected():
    with pytest.raises(ConfigurationError, match="typo"):
        event_type("a.b", schema=record(u=ref("typo")))


def test_personal_field_is_optional_only_at_its_path(client):
    schema = record(buyer=ref("p"), seller=ref("p"), parts={"type": "array", "items": {"$ref": "#"}})
    event_type("a.b", schema=schema | {"$defs": {"p": record(email=STRING)}}, personal=["buyer.email"])
    thin = {"buyer": {}, "seller": {"email": "x"}, "parts": []}
    for validator in published_validators(client, "a.b"):
        assert validator.is_valid(thin)
        assert not validator.is_valid(thin | {"seller": {}})
        assert not validator.is_valid(thin | {"parts": [thin]})


@pytest.mark.slow
def test_similar_type_names_do_not_collide(client):
    names = ["a.b", "a-b", "a_b", "a/b", "a:b", "a//b", "a/./b", "a.b.json", "top", "search"]
    for name in names:
        event_type(
            name, schema=record(x=ref("Event"), y=ref("Event")) | {"$defs": {"Event": {"const": name}}}
        )
    for name in names:
        for validator in published_validators(client, name):
            assert [other for other in names if validator.is_valid({"x": other, "y": other})] == [name]
    validate(client.get(f"{ROOT}/openapi.json").json())
    page = client.get(f"{ROOT}/docs/events/").text
    ids = re.findall(' id="(.*?)"', page)
    assert len(ids) == len(set(ids))
    links = [urljoin(f"{ROOT}/docs/events/", link) for link in re.findall(r'href="(\.\./.*?)"', page)]
    assert {client.get(link).json()["$defs"]["Event"]["const"] for link in links} == set(names)


@pytest.mark.parametrize(
    ("field", "label"),
    [
        (True, "any"),
        ({"oneOf": [True, False]}, "any"),
        ({"type": "array", "items": True}, "array of any"),
        ({"type": "array", "prefixItems": [STRING, INTEGER], "items": False}, "array of string | integer"),
        ({"anyOf": [INTEGER, {"type": "null"}]}, "integer | null"),
        ({"const": True}, "boolean: true"),
        ({"properties": {"$ref": STRING, "items": False}}, "object"),
        ({"$ref": "#"}, "object"),
    ],
)
def test_catalog_shows_any_valid_field(client, field, label):
    event_type("a.b", schema={"type": "object", "properties": {"a": field}})
    assert f"<code>a</code></td><td>{label}</td>" in client.get(f"{ROOT}/docs/events/").text


@pytest.mark.parametrize("page", ["webhooks_app:catalogue", "webhooks_portal:events"])
def test_large_catalogue_has_a_page_for_each_type(client, settings, django_user_model, page):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    client.force_login(django_user_model.objects.create(username="user@acme"))
    for number in range(30):
        event_type(f"a/b{number}", schema=mesh(6))
    index = client.get(reverse(page)).text
    assert len(index) < 50_000
    assert 'href="?type=a/b7"' in index
    detail = client.get(reverse(page), {"type": "a/b7"}).text
    assert "<code>p1.id</code>" in detail
    assert "a/b8" not in detail
