"""What a customer enters: an address, and what to be told about."""

from collections.abc import Collection
from typing import Any, Final

from django import forms
from django.http import HttpRequest
from django.utils.translation import gettext

from ..actions.access.actor import Actor
from ..actions.access.visible import withheld
from ..actions.endpoints.authentication import MAX_KEY, MAX_TEXT, readable
from ..conf import current
from ..core.matching import EVERYTHING
from ..core.trimming import trim
from ..core.type_names import group_title
from ..event_types import event_types
from ..models import Endpoint
from ..pages.forms import MomentField, TrimMixin
from .typed import typed

# From so many event types on a search helps.
MANY: Final = 15


def choices(chosen: list[str], hidden: Collection[str]) -> list[tuple[str, list[tuple[str, str]]]]:
    """Return the event types by the first word of their names, and what else was chosen before."""
    types = [(each.name, each.title or each.description) for each in event_types() if each.name not in hidden]
    known = {name for name, _ in types}
    others = [(name, "") for name in chosen if name not in known and name != EVERYTHING]
    groups: dict[str, list[tuple[str, str]]] = {}
    for name, title in types:
        groups.setdefault(group_title(name), []).append((name, title))
    return [*groups.items(), *([(gettext("Other"), others)] if others else [])]


class EventsField(forms.Field):
    """Ticked event types, or everything; where the host has registered none, names are typed."""

    def clean(self, value: Any) -> list[str]:
        """Return the patterns that the action checks."""
        return [EVERYTHING] if EVERYTHING in value else list(dict.fromkeys(value))


class _Events(forms.Widget):
    """Reads the ticks, and what was typed, one for each line or word."""

    def value_from_datadict(self, data: Any, files: Any, name: str) -> list[str]:
        typed = data.get(f"{name}_typed", "").replace(",", " ").split()
        return [*data.getlist(name), *filter(None, map(trim, typed))]


class AddForm(TrimMixin, forms.Form):
    """A new webhook."""

    url = forms.CharField(max_length=2048)
    description = forms.CharField(required=False, max_length=500)
    events = EventsField(widget=_Events, required=False)
    username = forms.CharField(required=False, max_length=MAX_TEXT)
    password = forms.CharField(required=False, max_length=MAX_KEY, strip=False)

    def __init__(self, request: HttpRequest, *, actor: Actor, **before: Any) -> None:
        self.hidden, given = withheld(actor), typed(request)
        if given is not None:
            named = {name: field for name, field in self.base_fields.items() if name in (*given, "events")}
            before |= {
                name: field.widget.value_from_datadict(given, {}, name) for name, field in named.items()
            }
        super().__init__(request.POST or None, initial=before)

    def clean(self) -> dict[str, Any]:
        """Return the fields as the actions take them."""
        found = super().clean() or self.cleaned_data
        login = {name: found.pop(name, "") for name in ("username", "password")}
        if any(login.values()):
            found["authentication"] = {"login": {name: text for name, text in login.items() if text}}
        return found

    @property
    def has_login(self) -> bool:
        """Whether addresses may be those of queues and brokers."""
        return bool(current().DESTINATIONS)

    @property
    def chosen(self) -> list[str]:
        """The event types that are ticked."""
        return self["events"].value() or []

    @property
    def has_search(self) -> bool:
        """Whether there are so many event types that a search helps."""
        return len(event_types()) >= MANY

    @property
    def groups(self) -> Any:
        """The event types to choose from."""
        return choices(self.chosen, self.hidden)


class SettingsForm(AddForm):
    """What a customer may change; only what was changed is sent on."""

    retarget_pending = forms.BooleanField(required=False)

    def __init__(self, request: HttpRequest, *, actor: Actor, endpoint: Endpoint) -> None:
        self._before = {name: getattr(endpoint, name) for name in ("url", "description", "events")}
        self._access = {
            name: value for name, value in (readable(endpoint.authentication) or {}).items() if value
        }
        login = self._access.get("login", {})
        super().__init__(request, actor=actor, username=login.get("username", ""), **self._before)

    def changes(self) -> dict[str, Any]:
        """Return the fields with another value."""
        found = {name: self.cleaned_data[name] for name, value in self._before.items()}
        changed = {name: value for name, value in found.items() if value != self._before[name]}
        if "url" in changed:
            changed["retarget_pending"] = self.cleaned_data["retarget_pending"]
        if "authentication" in self.cleaned_data:
            changed["authentication"] = {**self._access, **self.cleaned_data["authentication"]}
        return changed


class SinceForm(TrimMixin, forms.Form):
    """How far back."""

    since = MomentField()
