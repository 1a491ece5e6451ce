"""The form that a webhook gets its events in, and which of their data; open deliveries keep earlier ones."""

from collections.abc import Callable, Mapping
from typing import Any

from ... import conf
from ...core.faults import Fault, choice
from ...core.formats import FORMATS
from ...core.formats.cloudevents import SOURCE
from ...event_types import event_types, subscribed
from ...models import Endpoint

THIN, FAT, SNAPSHOT = PAYLOAD_MODES = ("thin", "fat", "snapshot")
MAX_FIELDS = 100
MAX_ACKNOWLEDGED = 500
MAX_PATH = 300
# Characters of a list of fields.
MAX_TEXT = 8_000
# Choices that are remembered.
MOST_FORMATS = 10
# Personal fields that a refusal names.
MOST_NAMED = 20


def _format(value: object) -> str:
    return choice("format", value, tuple(FORMATS))


def _source(value: object) -> str:
    if value is None:
        return ""
    if not isinstance(value, str) or not SOURCE.fullmatch(value):
        told = "must be a percent-encoded URI, or a path such as /orders, of at most 500 characters"
        raise Fault("source", told)
    return value


def _payload_mode(value: object) -> str:
    return choice("payload_mode", value, PAYLOAD_MODES)


def _paths(name: str, most: int) -> Callable[[object], list[str]]:
    def check(value: object) -> list[str]:
        if not isinstance(value, list | tuple) or len(value) > most:
            raise Fault(name, f'must be a list such as ["customer.name"], of at most {most} entries')
        for place, path in enumerate(value):
            if not isinstance(path, str) or not 0 < len(path) <= MAX_PATH or "" in path.split("."):
                raise Fault(f"{name}/{place}", "must be a dotted path such as customer.name")
        if sum(map(len, value)) > MAX_TEXT:
            raise Fault(name, f"must have at most {MAX_TEXT:,} characters in total")
        return sorted(set(value))

    return check


RULES: Mapping[str, Callable[[object], Any]] = {
    "format": _format,
    "source": _source,
    "payload_mode": _payload_mode,
    "fields": _paths("fields", MAX_FIELDS),
    "acknowledged_fields": _paths("acknowledged_fields", MAX_ACKNOWLEDGED),
}


def personal() -> list[str]:
    """Return every personal field as owners acknowledge it, such as `order.paid:customer.email`."""
    return [f"{each.name}:{path}" for each in event_types() for path in each.personal]


def check_personal(columns: Mapping[str, Any], endpoint: Endpoint, *, is_new: bool = False) -> None:
    """Raise Fault when a webhook would get personal fields that its owner has not acknowledged one by one.

    A new one gets none: whoever asks for them should see first what they get without.
    """
    if not columns.keys() & {"events", *RULES}:
        return
    mode, events, chosen, known = (
        columns.get(name, getattr(endpoint, name))
        for name in ("payload_mode", "events", "fields", "acknowledged_fields")
    )
    if is_new and mode == FAT:
        raise Fault("payload_mode", "can be fat only once the webhook exists; create it as thin first")
    if unknown := set(columns.get("acknowledged_fields", ())) - {*personal(), *endpoint.acknowledged_fields}:
        told = f"must only list personal fields of registered event types; unknown field: {min(unknown)}"
        raise Fault("acknowledged_fields", told)
    if mode == THIN:
        return
    wanted = [
        f"{each.name}:{path}"
        for each in subscribed(events)
        for path in each.personal
        if mode == FAT or any(_overlap(path, own) for own in chosen)
    ]
    if missing := [each for each in wanted if each not in known]:
        if is_new:
            raise Fault("fields", "has personal fields; create the webhook without them, then update it")
        more = f" and {len(missing) - MOST_NAMED} more" if len(missing) > MOST_NAMED else ""
        told = f"must also name these personal fields: {', '.join(missing[:MOST_NAMED])}{more}"
        raise Fault("acknowledged_fields", told)


def _overlap(one: str, other: str) -> bool:
    """Whether one path is the other, lies in it, or contains it."""
    return f"{one}.".startswith(f"{other}.") or f"{other}.".startswith(f"{one}.")


def with_formats(columns: Mapping[str, Any], endpoint: Endpoint, *, since: float) -> dict[str, Any]:
    """Return the columns to write: a new form begins then (since 1970) and comes before the earlier ones.

    What is sent later of earlier events goes by the forms that are kept, the oldest of which stands for all
    before it.
    """
    found = dict(columns)
    if not found.keys() & RULES.keys():
        return found
    first = {"since": since} | {name: found.pop(name, getattr(endpoint, name)) for name in RULES}
    default = {"since": 0.0} | {name: getattr(Endpoint(), name) for name in RULES}
    if first["format"].startswith("cloudevents"):
        first["source"] = first["source"] or conf.current().event_source
    if endpoint.formats or first | {"since": 0.0} != default:
        earlier = endpoint.formats or ([default] if since else [])
        # The present owner says which personal fields may leave, for earlier events too.
        kept = [first, *({**each, "acknowledged_fields": []} for each in earlier)][:MOST_FORMATS]
        found["formats"] = [*kept[:-1], {**kept[-1], "since": 0.0}]
    return found
