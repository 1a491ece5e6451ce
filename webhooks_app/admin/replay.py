"""The replays of a time range and of one event, and the messages that report a replay's result."""

from collections.abc import Sequence
from typing import Any, Final

from ..actions.access.actor import Actor
from ..actions.deliveries.replay import SkippedEvent, preview_replay, replay
from ..actions.deliveries.replay_selection import MAX_EVENTS
from ..actions.deliveries.send_event import send_event
from ..exceptions import Conflict
from ..models import Endpoint, Event
from ..pages.periods import ReplayForm, get_replay_arguments
from ..pages.resending import describe_skipped
from .pages import Action

# The maximum number of event IDs listed for each reason. Django's messages must fit in a cookie.
MAX_LISTED_EVENTS: Final = 10


class ConfirmedReplayForm(ReplayForm):
    """The replay form of an action page, whose confirmation submits the form's data again."""

    def clean(self) -> dict[str, Any]:
        """Copy the end time to that data."""
        values = super().clean()
        if not self.errors and not self.data.get("until"):
            self.data = dict(self.data.items(), until=values["until"].isoformat(" "))
        return values


def format_skipped(skipped: Sequence[SkippedEvent]) -> str:
    """Return a sentence for each reason why events were skipped, each with a leading space."""
    text = ""
    for reason, event_ids in describe_skipped(skipped).items():
        listed_ids = ", ".join(event_ids[:MAX_LISTED_EVENTS]) + (
            ", …" if len(event_ids) > MAX_LISTED_EVENTS else ""
        )
        text += f" Skipped {len(event_ids):,} ({listed_ids}): {reason}"
    return text


def _count_replayable(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> int:
    return preview_replay(actor, endpoint, **get_replay_arguments(values)).queued


def _replay(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    result = replay(actor, endpoint, **get_replay_arguments(values))
    return f"Queued deliveries: {result.queued}.{format_skipped(result.skipped)}"


def send_one_event(actor: Actor, endpoint: Endpoint, event: Event) -> str:
    """Queue an event that the endpoint never got, and return the message that reports the result."""
    result = send_event(actor, endpoint, event)
    if result.skipped:
        raise Conflict(" ".join(describe_skipped(result.skipped)).removesuffix("."))
    return "The event is queued." if result.queued else "The endpoint already has a delivery of this event."


REPLAY = Action(
    title="Replay events",
    text=f"Sends up to {MAX_EVENTS:,} past events to this endpoint again.",
    button="Replay",
    form=ConfirmedReplayForm,
    count=_count_replayable,
    run=_replay,
)
