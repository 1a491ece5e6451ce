"""Validate an endpoint's payload format and the selection of fields that it receives.

`Endpoint.formats` is the history of these settings, newest first. A delivery is sent with the settings that
applied when the delivery was created, so a change does not affect pending deliveries. Keeping the history on
the endpoint avoids a format column in the much larger delivery table.

The payload mode selects the fields. `thin` sends everything except personal fields, `fat` includes personal
fields, and `snapshot` sends only the paths in `fields`. Stripe uses `thin` and `snapshot` with other
meanings. The endpoint's owner opts in to a personal field by listing it in `acknowledged_fields`.

A pinned endpoint stays on its payload versions when new versions are published. It has an `api_version`,
unless only single types are pinned.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.db.models import Min

from ... import conf
from ...core.events.versions import BULK_PIN, PINNED_TYPES, PinnedVersions, pin_history
from ...core.formats import FORMATS
from ...core.formats.cloudevents import SOURCE
from ...core.states import FAILED_STATES
from ...core.validation import InvalidValue, check_choice
from ...destinations.extensions import get_formats
from ...event_types import get_event_type, get_schema_versions, list_protected_types, match_event_types
from ...models import Delivery, Endpoint
from ..deliveries.cancel import select_pending

THIN, FAT, SNAPSHOT = PAYLOAD_MODES = ("thin", "fat", "snapshot")
LATEST = "latest"
MAX_FIELDS = 100
MAX_ACKNOWLEDGED = 500
MAX_PATH_LENGTH = 300
# The maximum combined length of the paths in a list.
MAX_TOTAL_LENGTH = 8_000
# The number of entries kept in an endpoint's format history.
MAX_FORMAT_HISTORY = 10
# The maximum number of personal fields listed in an error message.
MAX_LISTED_FIELDS = 20
# The fields that are stored in the format history instead of in columns of their own.
_HISTORY_FIELDS = ("format", "api_version", "source", "payload_mode", "fields", "acknowledged_fields")
# An entry of the format history applies to the deliveries that were created strictly after its start.
_START_MARGIN_SECONDS = 0.001


def clean_format(value: object) -> str:
    """Validate the name of a body format."""
    return check_choice("format", value, tuple(get_formats()))


def clean_source(value: object) -> str:
    """Validate the CloudEvents `source` attribute. None becomes an empty string."""
    if value is None:
        return ""
    if not isinstance(value, str) or not SOURCE.fullmatch(value):
        message = "must be a percent-encoded URI, or a path such as /orders, of at most 500 characters"
        raise InvalidValue("source", message)
    return value


def clean_api_version(value: object) -> str | None:
    """Validate the type of the API version. `check_api_version()` validates its value."""
    if value is not None and not isinstance(value, str):
        raise InvalidValue("api_version", f'must be "{LATEST}" or null')
    return value


def check_api_version(columns: Mapping[str, Any], endpoint: Endpoint) -> None:
    """Raise InvalidValue unless `api_version` is None, `latest`, API_VERSION or the endpoint's own version.

    The schema versions that belong to any other API version are not known. `event_versions` names them.
    """
    value = columns.get("api_version")
    version = conf.current().API_VERSION
    if value not in (None, LATEST, version, endpoint.api_version):
        raise InvalidValue("api_version", f'must be "{LATEST}", "{version}" or null')


def _pin_versions(columns: Mapping[str, Any], endpoint: Endpoint) -> dict[str, Any]:
    """Return the pinned versions for a new entry in the format history.

    The endpoint is pinned to the current versions if `columns` sets `api_version`, or if an unpinned endpoint
    changes to the `snapshot` payload mode. Otherwise, a pinned endpoint keeps its versions unless `columns`
    clears `api_version`. The pins of single types end only when `columns` sets `api_version`.
    """
    pinned = endpoint.pinned_versions
    becomes_snapshot = columns.get("payload_mode") == SNAPSHOT and endpoint.api_version is None
    if columns.get("api_version") or becomes_snapshot:
        versions = get_current_versions()
        if pinned and not columns.get("api_version"):
            versions = pinned.complete(versions)
        return {"api_version": versions.api, "schema_versions": dict(versions.schemas)}
    if endpoint.formats and pinned and (pinned.types is not None or "api_version" not in columns):
        keys = ("api_version", "schema_versions", BULK_PIN, PINNED_TYPES)
        return {key: value for key, value in endpoint.formats[0].items() if key in keys}
    return {}


def get_current_versions() -> PinnedVersions:
    """Return a pin to the current versions of the API and of all types."""
    return PinnedVersions(conf.current().API_VERSION, frozenset(get_schema_versions().items()))


def _has_unversioned_schema_url(endpoint: Endpoint) -> bool:
    """Return whether the endpoint's CloudEvents have a `dataschema` URL without a version.

    An endpoint keeps such URLs if it has stored them, because its receiver may depend on them.
    """
    if not endpoint.formats or not endpoint.format.startswith("cloudevents"):
        return False
    return not endpoint.formats[0].get("versioned_schema_url")


def clean_payload_mode(value: object) -> str:
    """Validate the payload mode."""
    return check_choice("payload_mode", value, PAYLOAD_MODES)


def clean_paths(name: str, max_count: int, value: object) -> list[str]:
    """Validate a list of paths in an event's data, and return the distinct paths in sorted order."""
    if not isinstance(value, list | tuple) or len(value) > max_count:
        raise InvalidValue(name, f'must be a list such as ["customer.name"], of at most {max_count} entries')
    for index, path in enumerate(value):
        if not isinstance(path, str) or not 0 < len(path) <= MAX_PATH_LENGTH or "" in path.split("."):
            raise InvalidValue(f"{name}/{index}", "must be a dotted path such as customer.name")
    if sum(map(len, value)) > MAX_TOTAL_LENGTH:
        raise InvalidValue(name, f"must have at most {MAX_TOTAL_LENGTH:,} characters in total")
    return sorted(set(value))


def list_personal_fields() -> list[str]:
    """Return all personal fields, in the form `order.paid:customer.email`."""
    return [f"{each.name}:{path}" for each in list_protected_types() for path in each.personal]


def check_personal_fields(columns: Mapping[str, Any], endpoint: Endpoint, *, is_new: bool = False) -> None:
    """Raise InvalidValue if the endpoint would receive a personal field that its owner has not acknowledged.

    With `is_new`, the endpoint cannot receive personal fields, so that its owner sees the payloads without
    personal data before opting in.
    """
    if not columns.keys() & {"events", *_HISTORY_FIELDS}:
        return
    mode, events, selected_paths, acknowledged = (
        columns.get(name, getattr(endpoint, name))
        for name in ("payload_mode", "events", "fields", "acknowledged_fields")
    )
    if is_new and mode == FAT:
        raise InvalidValue(
            "payload_mode", "cannot be fat for a new endpoint; create it as thin, then update it"
        )
    if unknown := set(columns.get("acknowledged_fields", ())) - {
        *list_personal_fields(),
        *endpoint.acknowledged_fields,
    }:
        message = f"must only list personal fields of registered event types; unknown field: {min(unknown)}"
        raise InvalidValue("acknowledged_fields", message)
    missing = [
        name
        for name in _list_requested_personal_fields(mode, events, selected_paths)
        if name not in acknowledged
    ]
    only_adds_opt_ins = set(acknowledged) > set(endpoint.acknowledged_fields)
    keeps_opt_ins = "acknowledged_fields" not in columns or only_adds_opt_ins
    if keeps_opt_ins and not (is_new or columns.keys() & {"payload_mode", "fields"}):
        # A field that became personal after the owner opted in is withheld, and does not block other edits.
        requested_before = _list_requested_personal_fields(mode, endpoint.events, selected_paths)
        missing = [name for name in missing if name not in requested_before]
    if missing:
        if is_new:
            raise InvalidValue(
                "fields", "must not include personal fields for a new endpoint; add them in a later update"
            )
        suffix = f" and {len(missing) - MAX_LISTED_FIELDS} more" if len(missing) > MAX_LISTED_FIELDS else ""
        message = f"must also name these personal fields: {', '.join(missing[:MAX_LISTED_FIELDS])}{suffix}"
        raise InvalidValue("acknowledged_fields", message)


def remove_personal_paths(events: Sequence[str], fields: Sequence[str]) -> list[str]:
    """Return the paths that a new `snapshot` endpoint with these event patterns may select."""
    return [path for path in fields if not _list_requested_personal_fields(SNAPSHOT, events, [path])]


def _list_requested_personal_fields(mode: str, events: Sequence[str], fields: Sequence[str]) -> list[str]:
    """Return the personal fields that these settings ask for. A wildcard does not ask for a retired type."""
    return [
        f"{definition.name}:{path}"
        for definition in match_event_types(events, list_protected_types())
        if mode != THIN and (definition.name in events or not definition.retired)
        for path in definition.current_personal
        if mode == FAT or any(_paths_overlap(path, field) for field in fields)
    ]


def _paths_overlap(path: str, other: str) -> bool:
    """Return whether two paths are equal or one contains the other."""
    return f"{path}.".startswith(f"{other}.") or f"{other}.".startswith(f"{path}.")


def apply_format_history(columns: Mapping[str, Any], endpoint: Endpoint, *, since: float) -> dict[str, Any]:
    """Return `columns` with the format fields replaced by a new first entry in the `formats` history.

    The entry applies from the Unix time `since`. Deliveries that were created before that time use the
    earlier entries. The oldest retained entry also applies to all deliveries before it.
    """
    result = dict(columns)
    versions = result.pop("event_versions", {})
    if result.keys() & set(_HISTORY_FIELDS):
        result = _add_entry(result, endpoint, since=since)
    for event_type, version in versions.items():
        history = result.get("formats") or endpoint.formats
        result["formats"] = add_pin(history, endpoint, event_type, version, now=since)
    return result


def _add_entry(columns: Mapping[str, Any], endpoint: Endpoint, *, since: float) -> dict[str, Any]:
    result = dict(columns)
    new_entry: dict[str, Any] = {"since": since} | {
        name: result.pop(name, getattr(endpoint, name)) for name in _HISTORY_FIELDS
    }
    new_entry |= _pin_versions(columns, endpoint)
    default_entry = build_default_entry()
    if new_entry["format"] not in FORMATS:
        new_entry["custom"] = True
    if new_entry["format"].startswith("cloudevents"):
        new_entry["source"] = new_entry["source"] or conf.current().event_source
        new_entry["versioned_schema_url"] = "api_version" in columns or not _has_unversioned_schema_url(
            endpoint
        )
    # An endpoint that has only ever had the default settings needs no history.
    if endpoint.formats or new_entry | {"since": 0.0} != default_entry:
        earlier_entries = endpoint.formats or ([default_entry] if since else [])
        result["formats"] = trim_history([new_entry, *earlier_entries])
    return result


def add_pin(
    history: Sequence[dict[str, Any]] | None,
    endpoint: Endpoint,
    event_type: str,
    version: int,
    *,
    now: float,
    is_bulk: bool = False,
    only: bool = True,
) -> list[dict[str, Any]]:
    """Return an endpoint's new history, in which a type is pinned to a version. `now` is a Unix time."""
    definition = get_event_type(event_type)
    since = now
    if endpoint.pk and definition and version < definition.get_sent_version(endpoint.pinned_versions):
        # A receiver that needs an earlier version would reject its retries and recovered deliveries again.
        since = _find_backlog_start(endpoint, event_type) or now
    entries = pin_history(
        history or [build_default_entry()],
        event_type,
        version,
        since=since,
        default=get_current_versions(),
        is_bulk=is_bulk,
        only=only,
    )
    return trim_history(entries)


def _find_backlog_start(endpoint: Endpoint, event_type: str) -> float | None:
    """Return a Unix time just before the endpoint's oldest pending or failed delivery of a type, if any."""
    failed = Delivery.objects.filter(endpoint_id=endpoint.pk, state__in=FAILED_STATES)
    # Each query has its own partial index.
    starts: list[datetime | None] = [
        rows.filter(event__type=event_type).aggregate(oldest=Min("created_at"))["oldest"]
        for rows in (select_pending(endpoint.pk), failed)
    ]
    oldest = min(filter(None, starts), default=None)
    return None if oldest is None else oldest.timestamp() - _START_MARGIN_SECONDS


def build_default_entry() -> dict[str, Any]:
    """Return the entry that stands for an empty format history."""
    return {"since": 0.0} | {name: getattr(Endpoint(), name) for name in _HISTORY_FIELDS}


def trim_history(entries: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the format history to store for these entries, which are ordered newest first."""
    # Only the current acknowledgments decide which personal fields are sent, even for earlier events.
    history = [entries[0], *({**entry, "acknowledged_fields": []} for entry in entries[1:MAX_FORMAT_HISTORY])]
    return [*history[:-1], {**history[-1], "since": 0.0}]
