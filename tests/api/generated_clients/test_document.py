"""The document and the manual avoid OpenAPI Generator's known faults. These tests need no generator."""

import json
import re

import pytest
from packaging.version import Version

from tests.api.generated_clients.building import read_command
from tests.support.api.client import ROOT
from webhooks_app import __version__


@pytest.fixture
def document(client):
    return client.get(f"{ROOT}/openapi.json").json()


def test_version_is_the_apps_in_semantic_form(document):
    """It becomes the version of the TypeScript client, and `1.0.0.dev0` is not a valid version for npm."""
    version = document["info"]["version"]
    assert re.fullmatch(r"\d+\.\d+\.\d+(-[a-z0-9]+)?", version)
    assert Version(version) == Version(__version__)


def test_no_map_has_only_null_values(document):
    """The TypeScript client would import a model named Null, which does not exist."""
    assert json.dumps(document).count('"additionalProperties": {"type": "null"}') == 0


def test_updates_have_no_defaults(document):
    """A client would send the default, which would replace the stored value."""
    updates = [schema for name, schema in document["components"]["schemas"].items() if "Patched" in name]
    fields = [field for schema in updates for field in schema["properties"].values()]
    assert fields
    assert [field for field in fields if "default" in field] == []


@pytest.mark.parametrize(
    ("generator", "option"),
    [
        pytest.param("java", "-p containerDefaultToNull=true", id="unset lists erase settings"),
        pytest.param("java", "--library native", id="an optional time in a payload does not compile"),
        pytest.param(
            "typescript-fetch",
            "--global-property apis,models,supportingFiles",
            id="the operations of the webhooks section do not compile",
        ),
    ],
)
def test_manual_and_document_name_the_option(document, generator, option):
    assert option in " ".join(read_command(generator))
    assert option in document["info"]["description"]


def test_java_command_maps_each_union_to_its_first_member(document):
    """The Java client ignores required fields when it chooses a member, so it finds several and raises."""
    mappings = [
        f"{name}=org.openapitools.client.model.{schema['oneOf'][0]['$ref'].rpartition('/')[2]}"
        for name, schema in document["components"]["schemas"].items()
        if "oneOf" in schema and not name.startswith("EventData")
    ]
    assert ",".join(mappings) in read_command("java")
    assert ",".join(mappings) in document["info"]["description"]


def test_commands_allow_responses_to_grow():
    assert "disallowAdditionalPropertiesIfNotPresent=false" in " ".join(read_command("go"))
    assert "enumUnknownDefaultCase=true" in " ".join(read_command("java"))
