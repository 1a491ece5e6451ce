"""Forms that select events by time, such as the replay form."""

import re
from typing import Any, Final

from django import forms
from django.utils import timezone
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ..core.matching.subscriptions import EVENT_TYPE
from .forms import TimestampField, TrimMixin
from .resending import REPLAY_STATUS_LABELS

REPLAY_STATUS_CHOICES: Final = {"": _("All, including delivered"), **REPLAY_STATUS_LABELS}
_DATETIME_LOCAL = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d)?)?")


def build_type_field() -> forms.RegexField:
    """Return an optional field for one event type."""
    return forms.RegexField(
        rf"\A(?:{EVENT_TYPE.pattern})\Z",
        label=_("Event type"),
        required=False,
        strip=True,
        max_length=128,
        error_messages={"invalid": _("Enter one event type, such as order.paid.")},
    )


class PeriodForm(TrimMixin, forms.Form):
    """A time range that excludes its end."""

    since = TimestampField(label=_("Since"), required=False)
    until = TimestampField(label=_("Until"), required=False)

    @property
    def time_fields(self) -> list[str]:
        """The names of the fields that hold a time."""
        return [name for name, field in self.fields.items() if isinstance(field, TimestampField)]

    @property
    def free_text_fields(self) -> list[str]:
        """The names of the fields whose values a `datetime-local` input cannot show."""
        return [name for name in self.time_fields if not _DATETIME_LOCAL.fullmatch(self[name].value() or "")]

    def clean(self) -> dict[str, Any]:
        """Require the end to be later than the start."""
        since, until = self.cleaned_data.get("since"), self.cleaned_data.get("until")
        if since and until and until <= since:
            self.add_error("until", gettext("The end must be later than the start."))
        return self.cleaned_data


class ReplayForm(PeriodForm):
    """Selects the events to replay."""

    since = TimestampField(label=_("Since"))
    status = forms.ChoiceField(label=_("Status"), required=False, choices=REPLAY_STATUS_CHOICES)
    type = build_type_field()

    def clean(self) -> dict[str, Any]:
        """Set a blank `until` to the current time.

        The user confirms the replay after seeing a count. The confirmation submits this end time, which
        excludes the events that occur in between.
        """
        values = super().clean()
        if not self.errors:
            values["until"] = values["until"] or timezone.now()
        return values


def get_replay_arguments(values: dict[str, Any]) -> dict[str, Any]:
    """Convert the cleaned data of a ReplayForm to the keyword arguments of `replay()`."""
    return {
        "since": values["since"],
        "until": values["until"],
        "status": values["status"] or None,
        "event_type": values["type"] or None,
    }
