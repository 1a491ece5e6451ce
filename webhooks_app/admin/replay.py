"""The page that replays a time range, and the messages that report a replay's result."""

from collections.abc import Sequence
from typing import Any, Final

from django import forms
from django.utils import timezone

from ..actions.access.actor import Actor
from ..actions.deliveries.replay import SkippedEvent, preview_replay, replay
from ..actions.deliveries.replay_selection import MAX_EVENTS
from ..models import Endpoint
from ..pages.forms import TimestampField, TrimMixin
from ..pages.resending import REPLAY_STATUS_LABELS, describe_skipped
from .pages import Action

# The maximum number of event IDs listed for each reason. Django's messages must fit in a cookie.
MAX_LISTED_EVENTS: Final = 10


class ReplayForm(TrimMixin, forms.Form):
    """Selects the events to replay."""

    since = TimestampField(help_text="Events that occurred at or after this time.")
    until = TimestampField(required=False, help_text="Events that occurred before this time.")
    status = forms.ChoiceField(
        required=False, label="State", choices={"": "All, including delivered", **REPLAY_STATUS_LABELS}
    )

    def clean(self) -> None:
        """Set a blank `until` to the current time, including in the form that is displayed again.

        The user confirms the replay after seeing a count. The fixed end time excludes events that occur
        between the count and the confirmation.
        """
        super().clean()
        if not self.errors and self.cleaned_data["until"] is None:
            until = self.cleaned_data["until"] = timezone.now()
            self.data = dict(self.data.items(), until=until.isoformat(" "))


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
    return preview_replay(actor, endpoint, **{**values, "status": values["status"] or None}).queued


def _replay(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> str:
    result = replay(actor, endpoint, **{**values, "status": values["status"] or None})
    return f"Queued deliveries: {result.queued}.{format_skipped(result.skipped)}"


REPLAY = Action(
    title="Replay events",
    text=f"Sends up to {MAX_EVENTS:,} past events to this webhook again.",
    button="Replay",
    form=ReplayForm,
    count=_count_replayable,
    run=_replay,
)
