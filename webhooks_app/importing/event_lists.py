"""Convert a list of event types that is too long for an endpoint to equivalent patterns and a filter."""

from ..core.filters.conditions import MAX_LIST_LENGTH, clean_filter
from ..core.matching.subscriptions import ALL_EVENTS_PATTERN, EVENT_TYPE, MAX_PATTERNS
from ..core.validation import InvalidValue
from .records import Record


def shorten_event_list(record: Record) -> None:
    """Subscribe to the prefixes of the record's event types, and select the exact types with a filter."""
    names = record.fields["events"]
    if len(names) <= MAX_PATTERNS or not all(map(EVENT_TYPE.fullmatch, names)):
        return
    patterns = sorted({f"{name.partition('.')[0]}.*" if "." in name else name for name in names})
    chunks = [names[start : start + MAX_LIST_LENGTH] for start in range(0, len(names), MAX_LIST_LENGTH)]
    condition = {"$or": [{"type": {"$in": chunk}} for chunk in chunks]}
    try:
        clean_filter(condition)
    except InvalidValue:
        message = "has too many types for a filter; replace them with patterns such as order.*"
        raise InvalidValue("event_types", message) from None
    own_filter = record.fields.get("filter")
    record.fields["filter"] = {"$and": [own_filter, condition]} if own_filter else condition
    record.fields["events"] = patterns if len(patterns) <= MAX_PATTERNS else [ALL_EVENTS_PATTERN]
    record.warnings.append(
        f"The endpoint has more than {MAX_PATTERNS} event types, so it subscribes to patterns and its filter "
        "lists the types. To add a type later, add it to the filter too."
    )
