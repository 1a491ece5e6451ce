"""Build the events of tests, which are not stored, so that they can be sent or shown."""

from dataclasses import replace
from datetime import datetime
from typing import Any

from django.utils import timezone

from ...core.events.versions import add_type_version, pin_type
from ...core.formats import Event, FormatOptions
from ...destinations.payload import get_pinned_version, get_visible_event
from ...event_types import EventType, add_schema_version
from ...event_types.published import find_valid_example
from ...models import Endpoint
from ...pipeline.events.filters import read_filter_options
from ...pipeline.reporting.operational_events import build_operational_body
from ...runtime.ids import new_id
from ..endpoints.formats import get_current_versions


def select_version(options: FormatOptions, event_type: str, version: int | None) -> FormatOptions:
    """Return an endpoint's options as they would be with this version of a type. None changes nothing."""
    if version is None:
        return options
    return replace(options, pinned=pin_type(options.pinned, event_type, version, get_current_versions()))


def build_test_event(
    endpoint: Endpoint, options: FormatOptions, event_type: str, data: Any, *, event_id: str, at: datetime
) -> Event:
    """Return a test's event as if it had been emitted and read, before the options are applied to it."""
    body = build_operational_body(event_id, event_type, data, tenant_id=endpoint.tenant_id, at=at)
    attributes = add_schema_version(event_type)
    event = Event(add_type_version(body, attributes), environment=endpoint.environment, attributes=attributes)
    if data == {} and (version := get_pinned_version(event_type, event, options)):
        # A type without an example has nothing to convert, so its event starts in the endpoint's version.
        event = event.with_api_version(version.api)
        if version.schema != (event.type_version or 1):
            event = event.with_type_version(version.schema)
    return event


def preview_example(endpoint: Endpoint, definition: EventType, version: int) -> bytes | None:
    """Return the JSON of the example data that the endpoint would receive in a version of a type.

    Return None if the type has no valid example. Raise ExtensionError if it cannot be converted.
    """
    example = find_valid_example(definition)
    if example is None:
        return None
    options = select_version(read_filter_options(endpoint.formats), definition.name, version)
    event = build_test_event(
        endpoint, options, definition.name, example, event_id=new_id("evt"), at=timezone.now()
    )
    return get_visible_event(definition.name, event, options, {}).data
