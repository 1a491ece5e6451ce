"""The portal's forms."""

from collections.abc import Collection
from typing import Any, Final

from django import forms
from django.http import HttpRequest
from django.utils.translation import gettext

from ..actions.access.actor import Actor
from ..actions.access.visible import get_forbidden_types
from ..actions.endpoints.authentication import MAX_KEY_LENGTH, MAX_TEXT_LENGTH, redact_authentication
from ..conf import current
from ..core.matching import EVERYTHING
from ..core.trimming import trim
from ..core.type_names import group_title
from ..event_types import event_types
from ..models import Endpoint
from ..pages.forms import TimestampField, TrimMixin
from .drafts import pop_draft

MIN_TYPES_FOR_SEARCH: Final = 15


def group_event_choices(
    chosen: list[str], hidden: Collection[str]
) -> list[tuple[str, list[tuple[str, str]]]]:
    """Group the event types by prefix. Selected patterns that are not listed form a final group."""
    types = [(each.name, each.title or each.description) for each in event_types() if each.name not in hidden]
    known = {name for name, _ in types}
    others = [(name, "") for name in chosen if name not in known and name != EVERYTHING]
    groups: dict[str, list[tuple[str, str]]] = {}
    for name, title in types:
        groups.setdefault(group_title(name), []).append((name, title))
    return [*groups.items(), *([(gettext("Other"), others)] if others else [])]


class EventsField(forms.Field):
    """A list of event patterns, selected with checkboxes or entered as text."""

    def clean(self, value: Any) -> list[str]:
        """Remove redundant patterns. The action validates the rest."""
        return [EVERYTHING] if EVERYTHING in value else list(dict.fromkeys(value))


class _EventsWidget(forms.Widget):
    """Combines the checkboxes with text input that is separated by commas or whitespace."""

    def value_from_datadict(self, data: Any, files: Any, name: str) -> list[str]:
        entered = data.get(f"{name}_typed", "").replace(",", " ").split()
        return [*data.getlist(name), *filter(None, map(trim, entered))]


class AddForm(TrimMixin, forms.Form):
    """The form for a new endpoint."""

    url = forms.CharField(max_length=2048)
    description = forms.CharField(required=False, max_length=500)
    events = EventsField(widget=_EventsWidget, required=False)
    username = forms.CharField(required=False, max_length=MAX_TEXT_LENGTH)
    password = forms.CharField(required=False, max_length=MAX_KEY_LENGTH, strip=False)

    def __init__(self, request: HttpRequest, *, actor: Actor, **initial: Any) -> None:
        self.hidden, draft = get_forbidden_types(actor), pop_draft(request)
        if draft is not None:
            fields = {name: field for name, field in self.base_fields.items() if name in (*draft, "events")}
            initial |= {
                name: field.widget.value_from_datadict(draft, {}, name) for name, field in fields.items()
            }
        super().__init__(request.POST or None, initial=initial)

    def clean(self) -> dict[str, Any]:
        """Return the cleaned data with the credentials nested under `authentication`."""
        values = super().clean() or self.cleaned_data
        login = {name: values.pop(name, "") for name in ("username", "password")}
        if any(login.values()):
            values["authentication"] = {"login": {name: text for name, text in login.items() if text}}
        return values

    @property
    def has_login(self) -> bool:
        """Whether to show credential fields, which only queues and brokers use."""
        return bool(current().DESTINATIONS)

    @property
    def chosen(self) -> list[str]:
        """The selected event patterns."""
        return self["events"].value() or []

    @property
    def has_search(self) -> bool:
        """Whether there are enough event types to show a search field."""
        return len(event_types()) >= MIN_TYPES_FOR_SEARCH

    @property
    def groups(self) -> Any:
        """The event types to choose from."""
        return group_event_choices(self.chosen, self.hidden)


class SettingsForm(AddForm):
    """The form for editing an endpoint."""

    retarget_pending = forms.BooleanField(required=False)

    def __init__(self, request: HttpRequest, *, actor: Actor, endpoint: Endpoint) -> None:
        self._original = {name: getattr(endpoint, name) for name in ("url", "description", "events")}
        self._authentication = {
            name: value
            for name, value in (redact_authentication(endpoint.authentication) or {}).items()
            if value
        }
        login = self._authentication.get("login", {})
        super().__init__(request, actor=actor, username=login.get("username", ""), **self._original)

    def changes(self) -> dict[str, Any]:
        """Return only the changed fields, as input for the update action."""
        values = {name: self.cleaned_data[name] for name, value in self._original.items()}
        changed = {name: value for name, value in values.items() if value != self._original[name]}
        if "url" in changed:
            changed["retarget_pending"] = self.cleaned_data["retarget_pending"]
        if "authentication" in self.cleaned_data:
            changed["authentication"] = {**self._authentication, **self.cleaned_data["authentication"]}
        return changed


class SinceForm(TrimMixin, forms.Form):
    """The start time of a recovery."""

    since = TimestampField()
