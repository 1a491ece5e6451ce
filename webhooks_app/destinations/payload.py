"""Build an endpoint's payload by applying field selection, personal data rules and redaction."""

from dataclasses import replace
from functools import lru_cache

from django.urls import NoReverseMatch

from ..conf import Settings, current
from ..core.formats import ENVELOPE, Content, Event, FormatOptions, render
from ..core.matching import RESERVED_TYPE_PREFIX, matches
from ..core.payload import Rules, apply_rules
from ..core.relay import DATA_ENCODING
from ..core.type_names import url_name
from ..event_types import get_event_type
from ..routing import reverse_url
from .encryption import get_fingerprints
from .extensions import get_format

NO_RULES = Rules()


def render_content(event_type: str, event: Event, shape: FormatOptions, cache: dict[Rules, Event]) -> Content:
    """Render an event in an endpoint's format.

    The current rules apply, so a field that has since been marked as personal or redacted is also withheld
    from retries. `cache` shares the filtered versions of this event between endpoints. Raises ValueError if
    the stored body is not a valid envelope.
    """
    rules = get_payload_rules(event_type, shape, current())
    if rules not in cache:
        cache[rules] = event if rules is NO_RULES else _filter_event(event, rules)
    event = cache[rules]
    if shape.format.startswith("cloudevents"):
        event = replace(event, schema_url=get_schema_url(event_type))
    return render(event, shape, get_format(shape.format))


def is_sent_as_stored(event_type: str) -> bool:
    """Return whether an endpoint with the default format can receive the stored body unchanged."""
    return get_payload_rules(event_type, ENVELOPE, current()) is NO_RULES


def _filter_event(event: Event, rules: Rules) -> Event:
    """Apply the rules to an event. Hashes include the tenant, so they cannot be compared across tenants."""

    def hash_value(value: bytes) -> str:
        return get_fingerprints("redaction").compute(event.tenant + value)

    if DATA_ENCODING in event.metadata and (rules.without or rules.redact or rules.only is not None):
        return event.with_data(b'""')  # Fields cannot be removed from data that is not JSON.
    data = event.data
    filtered = apply_rules(data, rules, hash_value)
    return event if filtered is data else event.with_data(filtered)


def get_schema_url(event_type: str) -> str:
    """Return the URL of an event type's schema, or an empty string if there is no schema or no SITE_URL.

    The URL has no version, so that a retry has the same body even if the schema has changed.
    """
    definition, site = get_event_type(event_type), current().SITE_URL
    if definition is None or definition.schema is None or site is None or not _get_schema_prefix():
        return ""
    return f"{site}{_get_schema_prefix()}{url_name(definition.name)}.json"


@lru_cache(maxsize=1)
def _get_schema_prefix() -> str:
    try:
        return reverse_url("webhooks_app:schema", ["name"]).removesuffix("name.json")
    except NoReverseMatch:  # This process's URLconf does not include the API.
        return ""


def get_payload_rules(event_type: str, shape: FormatOptions, settings: Settings) -> Rules:
    """Return the payload rules for an event type, which are usually NO_RULES."""
    definition, is_snapshot = get_event_type(event_type), shape.payload == "snapshot"
    is_changed = is_snapshot or settings.REDACT or settings.MAX_TEXT_BYTES is not None
    if event_type.startswith(RESERVED_TYPE_PREFIX) or not (
        is_changed or (definition and definition.personal)
    ):
        return NO_RULES
    acknowledged = () if shape.payload == "thin" else shape.acknowledged
    return Rules(
        without=frozenset(path for path in definition.personal if f"{event_type}:{path}" not in acknowledged)
        if definition
        else frozenset(),
        only=shape.fields if is_snapshot else None,
        redact=tuple(
            rule
            for pattern, paths in settings.REDACT.items()
            if matches(pattern, event_type)
            for rule in paths.items()
        ),
        max_text=settings.MAX_TEXT_BYTES,
    )
