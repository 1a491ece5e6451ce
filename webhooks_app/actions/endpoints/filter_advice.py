"""Check an endpoint's payload filter against the event types and the fields that the endpoint receives."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ... import conf
from ...core.events.versions import PayloadVersion
from ...core.filters.advice import FilterContext, Payload, find_warnings
from ...core.filters.conditions import parse_filter
from ...core.formats import FormatOptions
from ...core.matching.subscriptions import RESERVED_TYPE_PREFIX
from ...core.schemas.large_fields import allow_omitted_fields
from ...core.schemas.refs import Schema, normalize
from ...core.validation import InvalidValue
from ...destinations.payload import get_payload_rules
from ...event_types import EventType, match_event_types
from ...event_types.connections import find_connections
from ...models import Endpoint
from ...pipeline.events.filters import read_filter_options

MAX_WARNINGS: Final = 5
_MAX_WARNINGS_WITH_DUPLICATES: Final = 50
# The warnings depend on these fields of an endpoint.
RELEVANT_FIELDS: Final = frozenset(
    {"filter", "events", "payload_mode", "fields", "acknowledged_fields", "api_version", "event_versions"}
)


def get_filter_warnings(endpoint: Endpoint) -> list[str]:
    """Return warnings about the conditions that can never match or may be misread."""
    if not endpoint.filter:
        return []
    try:
        node = parse_filter(endpoint.filter)
    except InvalidValue:  # The row was edited directly. Fan-out logs the error.
        return []
    payloads = list(_list_payloads(endpoint))
    types = [payload.type for payload in payloads if not payload.type.endswith("*")]
    context = FilterContext(endpoint.events, types, payloads, endpoint.tenant_id)
    warnings: dict[str, None] = {}
    for warning in islice(find_warnings(node, context), _MAX_WARNINGS_WITH_DUPLICATES):
        warnings[warning] = None
        if len(warnings) == MAX_WARNINGS:
            break
    return list(warnings)


def _list_payloads(endpoint: Endpoint) -> Iterator[Payload]:
    options = read_filter_options(endpoint.formats)
    schemas = {
        definition.name: _get_schema(definition, options) for definition in match_event_types(endpoint.events)
    }
    for pattern in endpoint.events or ["*"]:
        if pattern.startswith(RESERVED_TYPE_PREFIX) or not match_event_types([pattern]):
            schemas[pattern] = {}
    for name, schema in (schemas or {"*": {}}).items():
        if find_connections(name):
            schema = allow_omitted_fields(schema)
        yield Payload(name, schema, get_payload_rules(name, options, conf.current()))


def _get_schema(definition: EventType, options: FormatOptions) -> Schema:
    """Return the schema of the data that the endpoint receives, or an empty schema if it is unknown."""
    settings = conf.current()
    newest = PayloadVersion(settings.API_VERSION, definition.version)
    version = options.pinned.resolve(definition.name, newest) if options.pinned else newest
    if version == newest or settings.PAYLOAD_CONVERTER is None:
        return definition.normalized_schema
    schema = definition.previous_schemas.get(version.schema) if version.api == settings.API_VERSION else None
    return normalize(schema) if schema else {}
