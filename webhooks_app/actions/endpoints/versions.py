"""Validate the versions of event types that an endpoint's owner chooses, and warn about their effects.

An owner can choose only the versions that the catalog lists. For an operator's pins, see `pins.py`.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from ...core.events.changed_fields import PREVIOUS
from ...core.events.field_names import find_unreplaced_fields
from ...core.filters.conditions import list_data_paths, parse_filter
from ...core.text.texts import translatable
from ...core.validation import InvalidValue
from ...destinations.published_types import publish_event_type
from ...event_types import EventType, get_event_type, list_versioned_types
from ...models import Endpoint
from .formats import LATEST, SNAPSHOT

FIELD: Final = "event_versions"
_LOST_FIELD_WARNINGS: Final = {
    "snapshot": translatable('The selected field "{path}" is not in version {version} of "{name}".'),
    "filter": translatable(
        'The payload filter tests the field "{path}", which is not in version {version} of "{name}".'
    ),
}


def clean_event_versions(value: object) -> dict[str, int]:
    """Validate the shape of the chosen versions. `select_changes()` validates their values."""
    if value is None:
        return {}
    if not isinstance(value, Mapping) or not all(type(version) is int for version in value.values()):
        raise InvalidValue(FIELD, 'must map event types to whole numbers, as in {"order.paid": 1}')
    return dict(value)


def select_changes(chosen: Mapping[str, int], api_version: str | None, endpoint: Endpoint) -> dict[str, int]:
    """Return the versions to pin, given the `api_version` that the endpoint has after the same request.

    A version that an existing endpoint receives anyway is left out, so that a client can send back what it
    has read. Raise InvalidValue if another version is not available.
    """
    # A new API version moves or removes all pins.
    pinned = endpoint.pinned_versions if api_version == endpoint.api_version else None
    changes = {}
    for name, version in chosen.items():
        definition = get_event_type(name)
        if definition is None:
            raise InvalidValue(FIELD, f"must only name registered event types; unknown type: {name}")
        if endpoint.pk is None or version != definition.get_sent_version(pinned):
            check_version(FIELD, definition, version)
            changes[name] = version
    return changes


def check_version(path: str, definition: EventType, version: int) -> None:
    """Raise InvalidValue unless an endpoint's owner can choose this version of a type."""
    available = publish_event_type(definition).available_versions
    if version not in available:
        versions = ", ".join(map(str, available))
        raise InvalidValue(path, f"must name one of the available versions of {definition.name}: {versions}")


def find_lost_fields(
    endpoint: Endpoint, definition: EventType, old_version: int, new_version: int
) -> Iterator[tuple[str, str]]:
    """Yield `snapshot` or `filter`, with each path in that setting that only the old version has."""
    selections = {"snapshot": set(endpoint.fields) if endpoint.payload_mode == SNAPSHOT else set()}
    with suppress(InvalidValue):  # A stored filter is invalid only if its row was edited directly.
        selections["filter"] = list_data_paths(parse_filter(endpoint.filter)) if endpoint.filter else set()
    for setting, selected in selections.items():
        paths = {path.removeprefix(f"{PREVIOUS}.") for path in selected}
        old_fields = definition.select_fields(paths, old_version)
        for path in find_unreplaced_fields(old_fields, definition.select_fields(paths, new_version)):
            yield setting, path


def get_switch_warnings(
    endpoint: Endpoint, definition: EventType, old_version: int, new_version: int
) -> list[str]:
    """Return a warning for each field that the endpoint's settings name, and that a switch removes."""
    return [
        _LOST_FIELD_WARNINGS[setting].with_params(path=path, version=str(new_version), name=definition.name)
        for setting, path in find_lost_fields(endpoint, definition, old_version, new_version)
    ]


def get_request_warnings(
    values: Mapping[str, Any], endpoint: Endpoint, previous: Endpoint | None = None
) -> Iterator[str]:
    """Yield the warnings about the versions that a request has given to a new or an updated endpoint."""
    names_api_version = values.get("api_version") not in (None, LATEST, previous and previous.api_version)
    for definition in list_versioned_types(endpoint.events):
        version = definition.get_sent_version(endpoint.pinned_versions)
        if names_api_version and definition.name not in (values.get(FIELD) or ()):
            yield (
                "An API version does not identify the versions of the types, so the endpoint receives "
                f'version {version} of "{definition.name}". To choose another, set event_versions.'
            )
        if previous and (old_version := definition.get_sent_version(previous.pinned_versions)) != version:
            yield from get_switch_warnings(endpoint, definition, old_version, version)
