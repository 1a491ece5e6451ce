"""The reference has the product's name, and a version for customers."""

import json
import re
from urllib.parse import urljoin

import pytest
from django.test import Client
from django.utils.translation import gettext_lazy
from openapi_spec_validator import validate

from tests.support.api import rows
from tests.support.api.client import ROOT, Api
from tests.support.api.every import ALL, HOSTS, call_nobody, ids_of
from webhooks_app import event_type

PAGE = f"{ROOT}/docs/customers/"


def read_document(path=f"{PAGE}openapi.json"):
    return Client().get(path).json()


def list_operations(document):
    return {
        operation["operationId"] for methods in document["paths"].values() for operation in methods.values()
    }


def test_operators_routes_are_omitted():
    document = read_document()
    omitted = list_operations(read_document(f"{ROOT}/openapi.json")) - list_operations(document)
    assert omitted == {
        *("createEvent", "createEvents", "cancelEvent", "createBroadcast", "createErasure"),
        *("createPortalLink", "deletePortalLink", "listSubscriptions"),
        *(f"{verb}Subscription" for verb in ("create", "get", "update", "delete")),
    }
    assert not re.findall("staffSession|Staff sessions|Subscriptions|BroadcastCreate", json.dumps(document))


@pytest.mark.slow
def test_document_is_valid():
    event_type("order.paid", example={"order_id": 7})
    document = read_document()
    validate(document)
    used = set(re.findall(r'"#/components/schemas/([^"]+)"', json.dumps(document)))
    assert used == set(document["components"]["schemas"])
    assert document["servers"] == [{"url": "/webhooks"}]
    assert "order.paid" in document["webhooks"]


@pytest.mark.slow
def test_customer_may_call_every_operation(api, configure, monkeypatch):
    configure(STATIC_HOSTS=HOSTS)
    call_nobody(monkeypatch)
    customer: Api = api(permissions=["webhooks:manage"])
    ids = ids_of(rows.endpoint("a"))
    documented = list_operations(read_document())
    for call in (call for call in ALL if call.operation in documented):
        response = customer.send(call.method, call.path.format(id=ids.get(call.noun)), call.body)
        assert response.status_code != 403, call.operation


def test_links_stay_in_the_version_for_customers():
    links = [
        urljoin(PAGE, link) for link in re.findall('(?:href|src)="(?!data:)(.*?)"', Client().get(PAGE).text)
    ]
    assert links == [f"{ROOT}/docs/events/", f"{PAGE}openapi.json", f"{ROOT}/docs/redoc.js"]


@pytest.mark.parametrize("name", ["Q&A Pay", gettext_lazy("Q&A Pay")])
def test_product_name(configure, name):
    assert "<title>Webhooks API</title>" in Client().get(PAGE).text
    configure(PRODUCT_NAME=name)
    for page in (f"{ROOT}/docs/", PAGE):
        assert "<title>Q&amp;A Pay Webhooks API</title>" in Client().get(page).text
    assert read_document()["info"]["title"] == "Q&A Pay Webhooks"
    # Generated clients take their package name from this title.
    assert read_document(f"{ROOT}/openapi.json")["info"]["title"] == "Webhooks"
