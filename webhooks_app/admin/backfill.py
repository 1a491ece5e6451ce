"""The action page that sends the existing rows to one endpoint."""

from typing import Any

from django import forms

from ..actions.access.actor import Actor
from ..actions.jobs.backfill import add_counts, count_backfill, start_backfill
from ..core.counts import get_count_suffix
from ..models import Endpoint
from ..pages.forms import TrimMixin
from .pages import Action, Summary


class BackfillForm(TrimMixin, forms.Form):
    """Selects the event types."""

    events = forms.CharField(
        label="Event types",
        required=False,
        help_text="Separated by commas. Leave blank for all types that the endpoint subscribes to.",
    )

    def clean_events(self) -> list[str] | None:
        """Return the types, or None for all."""
        return self.cleaned_data["events"].replace(",", " ").split() or None


def _summarize(actor: Actor, endpoint: Endpoint, values: dict[str, Any]) -> Summary:
    counts = count_backfill(actor, endpoint, **values)
    if not add_counts(counts):
        return Summary("There is no existing data of the selected types.", can_run=False)
    listed = "; ".join(f"{name}: {count:,}{get_count_suffix(count)}" for name, count in counts.items())
    return Summary(f"Selected rows: {listed}. Conditions and the endpoint's filters can exclude some.")


BACKFILL = Action(
    title="Backfill existing data",
    text="Sends each existing row to this endpoint as an event. No other endpoint gets these events.",
    button="Start backfill",
    form=BackfillForm,
    count=_summarize,
    run=lambda actor, endpoint, values: start_backfill(actor, endpoint, **values),
)
