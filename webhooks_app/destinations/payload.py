"""Build an endpoint's payload by applying field selection, personal data rules and redaction."""

import logging
from dataclasses import replace
from functools import lru_cache
from typing import Any

from django.urls import NoReverseMatch, get_script_prefix
from django.utils.module_loading import import_string

from ..conf import Settings, current
from ..conf.routing import reverse_url
from ..conf.site_urls import build_site_url
from ..core.events.conversion import convert_data
from ..core.events.payload import Rules, apply_rules, withhold_after_conversion
from ..core.events.personal import read_personal_fields, remove_personal_fields
from ..core.events.redaction import select_rules
from ..core.events.relay import DATA_ENCODING, NO_DATA
from ..core.events.type_names import url_name
from ..core.events.versions import SCHEMA_VERSION, PayloadVersion, is_downgrade
from ..core.extensions import MISSING_CONVERTER, UNKNOWN_VERSION
from ..core.formats import ENVELOPE, FORMATS, Content, Event, FormatOptions, render
from ..core.json.strict_json import encode
from ..core.matching.subscriptions import RESERVED_TYPE_PREFIX
from ..db.callbacks import savepoint_if_atomic
from ..db.reconnect import close_broken_connections
from ..event_types import get_event_type, get_intended_types, get_personal_paths
from .encryption import get_fingerprints
from .extensions import fail, get_format, isolate_errors

logger = logging.getLogger("webhooks_app.destinations")

NO_RULES = Rules()


def render_content(
    event_type: str, event: Event, options: FormatOptions, cache: dict[Rules, Event]
) -> Content:
    """Render an event in an endpoint's format.

    The current rules apply, so a field that has been marked as personal or redacted since the event was
    emitted is also withheld from retries. The fields that were personal at that time stay personal.

    `cache` holds the filtered versions of this event, so that endpoints with the same rules can share them.
    Raises ValueError if the stored body is not a valid event envelope.
    """
    visible_event = get_visible_event(event_type, event, options, cache)
    if options.format.startswith("cloudevents"):
        version = visible_event.metadata.get(SCHEMA_VERSION)
        needs_version = options.versioned_schema_url or version != event.metadata.get(SCHEMA_VERSION)
        visible_event = replace(
            visible_event, schema_url=get_schema_url(event_type, version if needs_version else None)
        )
    if options.format not in FORMATS:  # A project's format could send all attributes.
        visible_event = replace(visible_event, attributes=remove_personal_fields(visible_event.attributes))
    return render(visible_event, options, get_format(options.format))


def get_visible_event(
    event_type: str, event: Event, options: FormatOptions, cache: dict[Rules, Event]
) -> Event:
    """Return the event with only the data that an endpoint may receive, in the version that it expects."""
    rules = get_payload_rules(event_type, options, current(), event.attributes)
    if target_version := get_pinned_version(event_type, event, options):
        return _convert_event(event, target_version, rules, cache)
    return _get_filtered_event(event, rules, cache)


def redact_event(event_type: str, event: Event) -> Event:
    """Return the event with only the REDACT rules applied, as a tenant or partner may read it."""
    redact = get_payload_rules(event_type, ENVELOPE, current()).redact
    return _filter_event(event, Rules(redact=redact)) if redact else event


def get_pinned_version(event_type: str, event: Event, options: FormatOptions) -> PayloadVersion | None:
    """Return the version in which an endpoint expects an event, or None if the type is not pinned."""
    if options.pinned is None or not options.pinned.covers(event_type):
        return None
    unpinned = PayloadVersion(event.api_version, event.metadata.get(SCHEMA_VERSION, 1))
    return options.pinned.resolve(event_type, unpinned)


def _get_filtered_event(event: Event, rules: Rules, cache: dict[Rules, Event]) -> Event:
    if rules not in cache:
        cache[rules] = event if rules is NO_RULES else _filter_event(event, rules)
    return cache[rules]


def _convert_event(
    event: Event, target_version: PayloadVersion, rules: Rules, cache: dict[Rules, Event]
) -> Event:
    """Filter an event, and convert it to the payload version that an endpoint has chosen to stay on."""
    metadata, converter = event.metadata, current().PAYLOAD_CONVERTER
    source_version = PayloadVersion(event.api_version, metadata.get(SCHEMA_VERSION, target_version.schema))
    if source_version == target_version:
        return _get_filtered_event(event, rules, cache)
    if event.type.startswith(RESERVED_TYPE_PREFIX) or DATA_ENCODING in metadata or NO_DATA in metadata:
        # There are no fields to convert, so the event keeps the version of its type.
        return _get_filtered_event(event, rules, cache).with_api_version(target_version.api)
    changes_schema = source_version.schema != target_version.schema
    if changes_schema and _is_unknown_version(event):
        fail(UNKNOWN_VERSION, f"This process does not know version {source_version.schema} of {event.type}.")
    elif changes_schema and converter is None:
        fail(
            MISSING_CONVERTER,
            f"Version {source_version.schema} of {event.type} cannot be sent as version "
            f"{target_version.schema}, because PAYLOAD_CONVERTER is not set.",
        )
    elif converter is None:
        _log_missing_converter(source_version.api, target_version.api)
        event = _get_filtered_event(event, rules, cache)
    else:
        # Personal and redacted fields are removed before the conversion, which could rename them, and again
        # after it, because it could add them. `rules.only` lists the only fields to send if the endpoint's
        # payload mode is `snapshot`. That list uses the field names of the endpoint's version, so it is
        # applied after the conversion.
        event = _get_filtered_event(event, replace(rules, only=None), cache)
        converted = _run_converter(converter, event, source_version, target_version)
        is_upgrade = not is_downgrade(source_version, target_version, current().API_VERSION)
        converted = _withhold_personal_fields(converted, event, rules, is_upgrade=is_upgrade)
        final_rules = Rules(only=rules.only, redact=rules.redact)
        event = _filter_event(event.with_data(converted), final_rules, source=event.data)
    if changes_schema:
        event = event.with_type_version(target_version.schema)
    return event.with_api_version(target_version.api)


def _run_converter(converter: str, event: Event, source: PayloadVersion, target: PayloadVersion) -> bytes:
    """Return the JSON of an event's converted data. Raises ExtensionError if the converter fails."""

    def convert(data: Any) -> Any:
        # When a payload filter is evaluated, the converter runs inside the fan-out transaction. The savepoint
        # keeps a database error in the converter from aborting that transaction.
        with savepoint_if_atomic(current().DATABASE):
            converted = import_string(converter)(event.type, data, source, target)
        if converted is None and data is not None:
            raise TypeError("The converter must return the data, but it returned None.")
        return converted

    close_broken_connections()
    with isolate_errors("payload_converter", converter):
        return encode(convert_data(event.data, convert))


def _withhold_personal_fields(converted: bytes, source: Event, rules: Rules, *, is_upgrade: bool) -> bytes:
    """Return a converter's result without the personal values that the endpoint may not receive."""
    if is_upgrade and rules.without:
        # An older event can have a value under a name that was never marked, so only an opt-in permits it.
        opted_in = get_personal_fields(source.type, source.attributes) - rules.without
        source = _filter_event(source, Rules(only=opted_in))
    converted, removed_paths = withhold_after_conversion(converted, source.data, rules.without)
    for path in removed_paths:
        _log_withheld_value(source.type, path)
    return converted


def _is_unknown_version(event: Event) -> bool:
    """Return whether newer code emitted the event, as during a deployment or before a rollback."""
    definition = get_event_type(event.type)
    return definition is not None and event.metadata[SCHEMA_VERSION] > definition.version


@lru_cache(maxsize=256)
def _log_missing_converter(source_api: str, target_api: str) -> None:
    """Log once for each pair of API versions."""
    logger.warning(
        "A pinned webhook gets data of API version %s labeled as %s, because PAYLOAD_CONVERTER is not set. "
        "Run webhooks_doctor to list such webhooks.",
        source_api,
        target_api,
    )


@lru_cache(maxsize=1024)
def _log_withheld_value(event_type: str, path: str) -> None:
    """Log once for each field."""
    logger.warning(
        "The value that PAYLOAD_CONVERTER put in the personal field %s of %s is withheld from webhooks that "
        'have not opted in. As a placeholder, use None or "". When converting to an earlier version, you can '
        "also use a value that you emit in a field that is not personal.",
        path,
        event_type,
    )


def is_sent_as_stored(event_type: str, attributes: str | None = None) -> bool:
    """Return whether an endpoint with the default format can receive the stored body unchanged."""
    return get_payload_rules(event_type, ENVELOPE, current(), attributes) is NO_RULES


def _filter_event(event: Event, rules: Rules, *, source: bytes | None = None) -> Event:
    """Apply the rules to an event's data. `source` is the converter's input, if the data is its result.

    The hash of a redacted value includes the tenant, so equal values of two tenants have different hashes.
    """

    def hash_value(value: bytes) -> str:
        return get_fingerprints("redaction").compute(event.tenant + value)

    if DATA_ENCODING in event.metadata and (rules.without or rules.redact or rules.only is not None):
        return event.with_data(b'""')  # Fields cannot be removed from data that is not JSON.
    data = event.data
    filtered = apply_rules(data, rules, hash_value, source=source)
    return event if filtered is data else event.with_data(filtered)


def get_schema_url(event_type: str, version: int | None = None) -> str:
    """Return the URL of an event type's schema, or an empty string if there is no schema or no SITE_URL.

    Without a version, the URL refers to the current schema.
    """
    definition = get_event_type(event_type)
    if definition is None or definition.schema is None or current().SITE_URL is None:
        return ""
    if version is not None and definition.lacks_schema(version):
        return ""
    folder = _reverse_schema_folder(get_script_prefix())
    suffix = "" if version is None else f"@v{version}"
    return build_site_url(f"{folder}{url_name(definition.name)}{suffix}.json") if folder else ""


@lru_cache(maxsize=8)
def _reverse_schema_folder(script_prefix: str) -> str:
    """Return the path below which the schemas are. It is cached by the prefix that `reverse()` adds."""
    try:
        return reverse_url("webhooks_app:schema", ["name"]).removesuffix("name.json")
    except NoReverseMatch:  # This process's URLconf does not include the API.
        return ""


def get_personal_fields(event_type: str, attributes: str | None) -> frozenset[str]:
    """Return the fields that are personal now, or were when the event with these attributes was emitted."""
    return frozenset(read_personal_fields(attributes)).union(get_personal_paths(event_type))


def get_payload_rules(
    event_type: str, options: FormatOptions, settings: Settings, attributes: str | None = None
) -> Rules:
    """Return the rules that remove or redact fields of an event type. Usually, the result is NO_RULES.

    Pass the `attributes` of a stored event to get the rules for that event.
    """
    personal = get_personal_fields(event_type, attributes)
    is_snapshot = options.payload == "snapshot"
    has_general_rules = is_snapshot or settings.REDACT or settings.MAX_TEXT_BYTES is not None
    if event_type.startswith(RESERVED_TYPE_PREFIX) or not (has_general_rules or personal):
        return NO_RULES
    # "Acknowledged" fields are the personal fields that the endpoint has opted in to receive. The payload
    # mode `thin` omits all personal fields. The mode `snapshot` sends only the fields in `options.fields`.
    acknowledged = () if options.payload == "thin" else options.acknowledged
    return Rules(
        without=frozenset(path for path in personal if f"{event_type}:{path}" not in acknowledged),
        only=options.fields if is_snapshot else None,
        redact=select_rules(settings.REDACT, event_type, get_intended_types(event_type)),
        max_text=settings.MAX_TEXT_BYTES,
    )
