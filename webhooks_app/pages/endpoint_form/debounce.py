"""The section for debouncing."""

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from ...core.matching.debounce import clean_debounce
from ...models import Endpoint
from .base import Data, Fields, Section, Values
from .fields import NumberField, simplify_number


class DebounceSection(Section[Endpoint]):
    """How long events wait for a newer event of the same type and subject."""

    title = gettext_lazy("Debouncing")
    option = "debounce"

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {
            "debounce": NumberField(
                _("Quiet period in seconds"),
                _(
                    "Of several events with the same type and subject, only the newest is sent, after none "
                    "has followed for this long. Leave blank to receive every event."
                ),
            ),
            "debounce_max": NumberField(
                _("Longest wait in seconds (optional)"),
                _("Applies while new events keep arriving. The default is ten quiet periods, up to an hour."),
            ),
        }

    def get_initial(self) -> Values:
        """Return the saved times. The default maximum is blank, so that it changes with the quiet period."""
        if not (debounce := self.edited.debounce):
            return {}
        is_default = debounce == clean_debounce({"quiet_seconds": debounce["quiet_seconds"]})
        return {
            "debounce": debounce["quiet_seconds"],
            "debounce_max": None if is_default else debounce["max_seconds"],
        }

    @property
    def summary(self) -> str:
        """The saved quiet period."""
        seconds = self.form.initial.get("debounce")
        return _("{seconds} s quiet period").format(seconds=seconds) if seconds else ""

    def apply(self, data: Data, values: Values) -> None:
        """Turn debouncing on or off."""
        self.form.error_fields["debounce/max_seconds"] = "debounce_max"
        times = {"quiet_seconds": data["debounce"], "max_seconds": data["debounce_max"]}
        entered = {name: simplify_number(value) for name, value in times.items() if value is not None}
        values["debounce"] = entered or None
