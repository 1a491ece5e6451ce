"""What a webhook gets of an event: all but what its owner did not ask for, and what the operator redacts."""

from dataclasses import replace
from functools import lru_cache

from django.urls import NoReverseMatch

from ..conf import Settings, current
from ..core.formats import ENVELOPE, Content, Event, Shape, render
from ..core.matching import OWN, matches
from ..core.payload import Rules, applied
from ..core.type_names import url_name
from ..event_types import known_type
from ..routing import reverse_url
from .sealing import fingerprints

NO_RULES = Rules()


def content_of(event_type: str, event: Event, shape: Shape, made: dict[Rules, Event]) -> Content:
    """Return an event in the form that an endpoint wants.

    The rules are those of this moment: what is marked as personal, or redacted, leaves no more, retries
    included. `made` is what they have left of this event for other endpoints: it is done once. Raises
    ValueError for an event whose body is no envelope of ours.
    """
    rules = rules_for(event_type, shape, current())
    if rules not in made:
        made[rules] = event if rules is NO_RULES else _filtered(event, rules)
    event = made[rules]
    if shape.format.startswith("cloudevents"):
        event = replace(event, schema_url=schema_url(event_type))
    return render(event, shape)


def is_sent_as_stored(event_type: str) -> bool:
    """Whether an event needs nothing done to it for an endpoint that wants the envelope, as most do."""
    return rules_for(event_type, ENVELOPE, current()) is NO_RULES


def _filtered(event: Event, rules: Rules) -> Event:
    """Return what the rules leave of an event. Whoever knows hashes of one tenant's knows none of others'."""

    def hashed(value: bytes) -> str:
        return fingerprints("redaction").of(event.tenant + value)

    data = event.data
    left = applied(data, rules, hashed)
    return event if left is data else event.with_data(left)


def schema_url(event_type: str) -> str:
    """Return where receivers find the schema of a type; empty without one, or without SITE_URL.

    It names no version: a retry has the same bytes, whatever the type has become since.
    """
    known, site = known_type(event_type), current().SITE_URL
    if known is None or known.schema is None or site is None or not _path_of_schemas():
        return ""
    return f"{site}{_path_of_schemas()}{url_name(known.name)}.json"


@lru_cache(maxsize=1)
def _path_of_schemas() -> str:
    try:
        return reverse_url("webhooks_app:schema", ["name"]).removesuffix("name.json")
    except NoReverseMatch:  # this process serves no URLs of ours
        return ""


def rules_for(event_type: str, shape: Shape, settings: Settings) -> Rules:
    """Return what is done to the data of a type: NO_RULES for most."""
    known, is_snapshot = known_type(event_type), shape.payload == "snapshot"
    is_changed = is_snapshot or settings.REDACT or settings.MAX_TEXT_BYTES is not None
    if event_type.startswith(OWN) or not (is_changed or (known and known.personal)):
        return NO_RULES
    kept = () if shape.payload == "thin" else shape.acknowledged
    return Rules(
        without=frozenset(path for path in known.personal if f"{event_type}:{path}" not in kept)
        if known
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
