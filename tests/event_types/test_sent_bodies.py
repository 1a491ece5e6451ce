"""Every body of the grid is valid in every document that describes it, and the examples are what is sent."""

import html
import json
import re
from collections import defaultdict
from functools import cache

from django.urls import reverse

from tests.support.api import rows
from tests.support.api.client import ROOT
from tests.support.pages.portal_fixtures import _resolver, visitor
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.schema_grid.traffic import bodies
from tests.support.schema_grid.validation import (
    compile_schema,
    get_request_content,
    list_errors,
    load_data_schema,
    select_typed_value,
)
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.agents import mcp

__all__ = ["_resolver", "bodies", "clock", "receiver", "visitor", "wait", "wakes"]

HASH = re.compile(r"[0-9a-f]{16}\.[\w-]{43}")


class Documents:
    """Everything that the app publishes about event types."""

    def __init__(self, client):
        key = create_api_key(rows.OPERATOR, scope="tenant", scope_id="acme", permissions=PERMISSIONS).key
        listed = client.get(f"{ROOT}/event-types", headers={"Authorization": f"Bearer {key}"}).json()["data"]
        self.client = client
        self.listed = {entry["name"]: entry for entry in listed}
        self.mcp = {entry["name"]: entry for entry in mcp.list_types(rows.OPERATOR, {})["events"]}
        self.openapi = client.get(f"{ROOT}/openapi.json").json()
        self.asyncapi = client.get(f"{ROOT}/asyncapi.json").json()
        self.messages = self.asyncapi["channels"]["webhook"]["messages"]
        self.portal = client.get(reverse("webhooks_portal:event_document")).json()
        self.pages = [
            client.get(url).text for url in (f"{ROOT}/docs/events/", reverse("webhooks_portal:events"))
        ]

    def compile_data_validators(self, name, version):
        schemas = {"v1/schemas": load_data_schema(self.client, name, version)}
        if version is None and name in self.listed:
            schemas["v1/event-types"] = self.listed[name]["schema"]
            schemas["MCP"] = self.mcp[name]["payloadSchema"]
        return {title: compile_schema(schema) for title, schema in schemas.items() if schema}

    def compile_envelope_validators(self, name):
        schema = get_request_content(self.openapi, name)["application/json"]["schema"]
        return {
            "OpenAPI": compile_schema(schema, self.openapi),
            "AsyncAPI": compile_schema(self.messages[name]["payload"], self.asyncapi),
        }

    def compile_portal_validator(self, class_name):
        return compile_schema({"$ref": f"#/components/schemas/{class_name}"}, self.portal)

    def list_examples(self, name):
        envelopes = [
            get_request_content(self.openapi, name)["application/json"]["example"],
            get_request_content(self.portal, name)["application/json"]["example"],
            self.messages[name]["examples"][0]["payload"],
        ]
        for page in self.pages:
            blocks = map(html.unescape, re.findall("<pre[^>]*>({.*?)</pre>", page, re.DOTALL))
            (block,) = (block for block in blocks if f'"type": "{name}"' in block)
            envelopes.append(json.loads(block))
        return [self.listed[name]["example"], *(envelope["data"] for envelope in envelopes)]


def find_invalid_bodies(documents, bodies):
    get_data_validators = cache(documents.compile_data_validators)
    get_envelope_validators = cache(documents.compile_envelope_validators)
    get_portal_validator = cache(documents.compile_portal_validator)
    failures = defaultdict(set)
    for body in bodies:
        class_name, value = select_typed_value(body)
        checks = [("the portal", get_portal_validator(class_name), value)]
        checks += [(*item, body.data) for item in get_data_validators(body.type, body.version).items()]
        if body.format == "envelope" and body.version is None:
            checks += [(*item, body.content) for item in get_envelope_validators(body.type).items()]
        for title, validator, checked in checks:
            for error in list_errors(validator, checked):
                failures[f"{body.type} in {title}"].add(error)
    return failures


def mask_hashes(data):
    return json.loads(HASH.sub("hash", json.dumps(data)))


def test_published_documents_describe_every_body(bodies, visitor):
    documents = Documents(visitor("jo@acme"))

    assert find_invalid_bodies(documents, bodies) == {}

    # The last event of each type at this endpoint is its example.
    examples = {body.type: body.data for body in bodies if body.endpoint == "default"}
    for name in documents.listed.keys() - {"bare.event"}:
        for example in documents.list_examples(name):
            assert mask_hashes(example) == mask_hashes(examples[name]), name

    # The grid has the cells that are easy to lose.
    assert {body.data.get("reason") for body in bodies if body.endpoint == "operations"} == {
        *(None, "failing", "gone", "not_polled", "polled")
    }
    assert {body.type for body in bodies} >= {"webhook.test", "webhook.ping", "webhook.verify"}
    assert any("replay" in body.content for body in bodies)
    assert any("replayof" in body.content for body in bodies)
    assert any(body.data.get("_previous", {}).keys() == {"total", "paid"} for body in bodies)
