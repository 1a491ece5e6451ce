"""Rules for narrowing a subscription, which cancels the pending deliveries that no longer match it."""

from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Any, Final

from .subscriptions import find_uncovered_patterns

# Until an update commits, a fan-out or a job still reads the old subscription, and queues what matches that.
MAX_UPDATE_DURATION: Final = timedelta(minutes=10)


def admits_more(values: Collection[str] | None, other: Collection[str] | None) -> bool:
    """Return whether a list of identities or channels admits an event that `other` does not.

    None admits all events.
    """
    return other is not None and (values is None or not set(values) <= set(other))


def is_narrowing(old: Mapping[str, Any], changes: Mapping[str, Any]) -> bool:
    """Return whether an event that matches an endpoint's old fields may not match the changed ones."""
    new = {**old, **changes}
    return (
        bool(find_uncovered_patterns(new["events"], old["events"]))
        or admits_more(old["identity_ids"], new["identity_ids"])
        or admits_more(old["channels"], new["channels"])
        or bool(changes.get("filter"))
    )


def is_widening(old: Mapping[str, Any], changes: Mapping[str, Any]) -> bool:
    """Return whether changed fields add event types, identities or channels. Filters are not compared."""
    return is_narrowing({**old, **changes}, {**old, "filter": None})


def may_predate_narrowing(created: float, narrowed_at: datetime | None) -> bool:
    """Return whether a delivery that was created at this Unix time may have matched a wider subscription."""
    return narrowed_at is not None and created <= (narrowed_at + MAX_UPDATE_DURATION).timestamp()
