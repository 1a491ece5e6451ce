"""The sections for an endpoint's URL, description and event types."""

from collections.abc import Collection
from typing import Any, Final

from django import forms
from django.utils.translation import gettext as _

from ... import conf
from ...core.matching import ALL_EVENTS_PATTERN
from ...core.trimming import trim
from ...core.type_names import group_title
from ...event_types import event_types
from .base import Data, Fields, Section, Values
from .fields import PublicTextField, SecretField, TextField
from .secrets import has_secret_url

MIN_TYPES_FOR_SEARCH: Final = 15


class DestinationSection(Section):
    """The URL and the description."""

    template_name = "webhooks_app/forms/destination.html"

    def get_fields(self) -> Fields:
        """Return the fields."""
        help_text = (
            _("A public URL that starts with https://, or the URL of a queue or broker")
            if conf.current().DESTINATIONS
            else _("A public URL that starts with https://")
        )
        # An input of the type "url" would reject broker URLs that list several hosts.
        widget = forms.TextInput(
            {"inputmode": "url", "aria-describedby": "url-note", "dir": "ltr", "placeholder": "https://"}
        )
        help_text += ". " + _("Slack, Microsoft Teams and Discord webhook URLs also work.")
        # A chat service's URL is a credential, so it is not displayed again after a submission.
        field_class = SecretField if has_secret_url(self.form.data) else PublicTextField
        return {
            "url": field_class(_("Endpoint URL"), help_text, required=True, widget=widget),
            "description": TextField(_("Description (optional)"), max_length=500),
        }


class _EventsWidget(forms.Widget):
    """Reads event patterns from the checkboxes and from a text input with commas or spaces between them."""

    def value_from_datadict(self, data: Any, files: Any, name: str) -> list[str]:
        text = " ".join([*data.getlist(name), data.get(f"{name}_typed", "")])
        return list(dict.fromkeys(filter(None, map(trim, text.replace(",", " ").split()))))


class EventsSection(Section):
    """The event type picker."""

    template_name = "webhooks_app/forms/events.html"

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {"events": forms.Field(label=_("Events to send"), widget=_EventsWidget, required=False)}

    @property
    def is_submitted(self) -> bool:
        """Always true for a bound form, because browsers do not submit empty checkboxes."""
        return self.form.is_bound

    def apply(self, data: Data, values: Values) -> None:
        """Set the event patterns.

        The patterns are sorted in the order of the checkboxes, so that a different stored order does not
        count as a change.
        """
        events = data["events"] or []
        names_in_display_order = [
            name for _title, types in group_event_choices(events, ()) for name, _text in types
        ]
        values["events"] = (
            [ALL_EVENTS_PATTERN]
            if ALL_EVENTS_PATTERN in events
            else [name for name in names_in_display_order if name in events]
        )


def group_event_choices(
    selected_events: list[str], forbidden_types: Collection[str]
) -> list[tuple[str, list[tuple[str, str]]]]:
    """Group the event types by prefix. Selected patterns that are not listed form a final group."""
    types = [
        (each.name, each.title or each.description)
        for each in event_types()
        if each.name not in forbidden_types
    ]
    listed_types = dict(types)
    unlisted_patterns = [
        (name, "") for name in selected_events if name not in listed_types and name != ALL_EVENTS_PATTERN
    ]
    groups: dict[str, list[tuple[str, str]]] = {}
    for name, title in types:
        groups.setdefault(group_title(name), []).append((name, title))
    return [*groups.items(), *([(_("Other"), unlisted_patterns)] if unlisted_patterns else [])]
