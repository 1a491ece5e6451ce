"""The portal's OpenAPI document of event types, and the commands that generate types from it.

For the type `order.paid`, the document has the schemas `OrderPaidEvent`, `OrderPaidCloudEvent` and
`OrderPaidData`, and those of earlier versions, such as `OrderPaidV1Event`.
"""

import json
import re
from collections import UserDict
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from .. import __version__
from ..core.formats.base import JSON
from ..core.formats.cloudevents import STRUCTURED
from ..core.schemas.generators import adapt_to_generators, add_discriminators
from ..core.schemas.refs import Schema, embed, refer_to_component, unique_name
from ..event_types.published import PublishedType
from .event_schemas import (
    BACKFILL_SCHEMA,
    REPLAY_COMPONENT,
    TYPE_VERSION_SCHEMA,
    build_envelope_schema,
    build_operation,
    data_schema,
    include_operational_types,
)

FILE_NAME: Final = "webhook-events.json"
_STRING: Final = {"type": "string"}
_OPTIONAL_ATTRIBUTES: Final = (
    "datacontenttype",
    "dataschema",
    "subject",
    "seq",
    "sequence",
    "seqid",
    "environment",
    "traceparent",
    "replayof",
    "context",
)
_OPENAPI_GENERATOR_VERSION: Final = "7.27.0"
_OPENAPI_GENERATOR: Final = (
    "mvn -q dependency:copy -DoutputDirectory=. \\\n"
    f"  -Dartifact=org.openapitools:openapi-generator-cli:{_OPENAPI_GENERATOR_VERSION} &&\n"
    f"java -jar openapi-generator-cli-{_OPENAPI_GENERATOR_VERSION}.jar generate \\\n"
    f"  -i {FILE_NAME} --inline-schema-options SKIP_SCHEMA_REUSE=true \\\n  "
)


class Generator(NamedTuple):
    """A command that generates a language's types from the document, and the programs that it requires."""

    language: str
    requirements: str
    command: str


GENERATORS: Final = (
    Generator(
        "TypeScript",
        "Node.js",
        f"npx openapi-typescript@7.13.0 {FILE_NAME} -o webhook-events.ts \\\n"
        "  --root-types --root-types-no-schema-prefix --root-types-keep-casing \\\n"
        "  --default-non-nullable=false --empty-objects-unknown",
    ),
    Generator(
        "Python",
        "pipx, pydantic 2",
        "pipx run --spec datamodel-code-generator==0.118.0 datamodel-codegen \\\n"
        f"  --input {FILE_NAME} --input-file-type openapi --output webhook_events.py \\\n"
        "  --output-model-type pydantic_v2.BaseModel --formatters builtin --use-annotated \\\n"
        "  --strict-nullable --type-mappings email=string",
    ),
    Generator(
        "Go",
        "Java, Maven",
        f"{_OPENAPI_GENERATOR}-g go -o webhookevents --package-name webhookevents \\\n"
        "  --global-property models,modelDocs=false,supportingFiles=utils.go \\\n"
        "  -p disallowAdditionalPropertiesIfNotPresent=false \\\n"
        "  -p enumClassPrefix=true,useOneOfDiscriminatorLookup=true \\\n"
        "  --type-mappings number=float64",
    ),
    Generator(
        "Java",
        "Java, Maven",
        f"{_OPENAPI_GENERATOR}-g java -o webhook-events --library native \\\n"
        "  --global-property models,modelDocs=false,modelTests=false,supportingFiles \\\n"
        "  -p enumUnknownDefaultCase=true,useOneOfDiscriminatorLookup=true",
    ),
)


class _Components(UserDict[str, Any]):
    """Schemas by name. Code generators ignore case and punctuation, so `in` ignores them too."""

    def __init__(self) -> None:
        self._class_names: set[str] = set()
        super().__init__()

    def __setitem__(self, name: str, schema: Any) -> None:
        self._class_names.add(_to_class_name(name).lower())
        super().__setitem__(name, schema)

    def __contains__(self, name: object) -> bool:
        return _to_class_name(str(name)).lower() in self._class_names


@lru_cache(maxsize=8)
def render_event_document(types: Sequence[PublishedType]) -> bytes:
    """Return the document of the types and the operational types. `types` must be hashable."""
    components = _Components()
    components.update(REPLAY_COMPONENT)
    webhooks = {}
    for event_type in include_operational_types(types):
        name = _to_class_name(event_type.name)
        bodies = _add_body_schemas(event_type, name, components)
        webhooks[event_type.name] = {"post": build_operation(event_type, bodies)}
        for version, previous in event_type.previous_versions.items():
            _add_body_schemas(previous, f"{name}V{version}", components)
    document = {
        "openapi": "3.1.0",
        "info": {
            "title": "Webhook events",
            "version": __version__,
            "description": "The events that can be sent to your endpoints. A batch is an array of events.",
        },
        "paths": {},
        "webhooks": webhooks,
        "components": {"schemas": components.data},
    }
    return json.dumps(document, indent=2, ensure_ascii=False).encode()


def _to_class_name(name: str) -> str:
    words = re.findall("[A-Za-z0-9]+", name)
    joined = "".join(word[0].upper() + word[1:] for word in words)
    return joined if joined[:1].isalpha() else f"Type{joined}"


def _add_body_schemas(event_type: PublishedType, name: str, components: _Components) -> dict[str, Schema]:
    """Add the schemas of one version of a type. Return a reference to the body of each media type."""
    # Reserve the names, so that a nested schema with a name such as "Event" cannot take one.
    envelope_name = _reserve_name(f"{name}Event", components)
    cloud_event_name = _reserve_name(f"{name}CloudEvent", components)
    data: Schema = {}
    if schema := data_schema(event_type):
        data_name = _reserve_name(f"{name}Data", components)
        # Generators would name a class after its title, which is not unique across event types.
        adapted = add_discriminators(adapt_to_generators(schema, keeps_titles=False))
        data = embed(adapted, name, components, root_name=data_name)
    components[envelope_name] = build_envelope_schema(event_type, data)
    components[cloud_event_name] = _build_cloud_event_schema(event_type, data)
    return {JSON: refer_to_component(envelope_name), STRUCTURED: refer_to_component(cloud_event_name)}


def _reserve_name(preferred: str, components: _Components) -> str:
    name = unique_name(preferred, components)
    components[name] = {}
    return name


def _build_cloud_event_schema(event_type: PublishedType, data: Schema) -> Schema:
    required = {
        "specversion": _STRING,
        "id": _STRING,
        "source": _STRING,
        "type": {"const": event_type.name},
        "time": {"type": "string", "format": "date-time"},
        "data": data,
    }
    optional = {
        **dict.fromkeys(_OPTIONAL_ATTRIBUTES, _STRING),
        "typeversion": TYPE_VERSION_SCHEMA,
        "backfill": BACKFILL_SCHEMA,
    }
    return {"type": "object", "required": list(required), "properties": required | optional}
