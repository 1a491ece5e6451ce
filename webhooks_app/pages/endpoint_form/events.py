"""The section for the event types that an endpoint subscribes to."""

import json
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from typing import TYPE_CHECKING, Any, Final

from django import forms
from django.utils.translation import gettext as _

from ...actions.access.visible import get_offered_types
from ...core.events.type_names import group_title
from ...core.matching.subscriptions import ALL_EVENTS_PATTERN, find_uncovered_patterns
from ...core.text.trimming import trim
from ...destinations.published_types import publish_event_type
from ...event_types import EventType, event_types, is_retired
from ...event_types.published import PublishedType
from ...models import Endpoint
from .base import Data, Fields, Section, Setting

if TYPE_CHECKING:
    from .form import EndpointForm

MIN_TYPES_FOR_SEARCH: Final = 15
_PREFIX: Final = re.compile(r"[^./:]+[./:]")


@dataclass(frozen=True, slots=True)
class Choice:
    """The checkbox of an event type or pattern.

    Attributes:
        is_chosen: Whether the endpoint's list has this very entry.
        is_sent: Whether it is chosen, or a chosen pattern includes it.
    """

    name: str
    text: str = ""
    is_chosen: bool = True
    is_sent: bool = True
    is_registered: bool = False


@dataclass(frozen=True, slots=True)
class Group:
    """Event types with the same first word. `whole` is the pattern for all of them, such as `invoice.*`."""

    title: str
    choices: Sequence[Choice]
    whole: Choice | None = None


class _EventsWidget(forms.Widget):
    """Reads event patterns from the checkboxes and from a text input with commas or spaces between them."""

    def value_from_datadict(self, data: Any, files: Any, name: str) -> list[str]:
        text = " ".join([*data.getlist(name), data.get(f"{name}_typed", "")])
        return list(dict.fromkeys(filter(None, map(trim, text.replace(",", " ").split()))))

    def value_omitted_from_data(self, data: Any, files: Any, name: str) -> bool:
        return False


class _EventsField(forms.Field):
    """Event patterns in a fixed order, so that a different order does not count as a change."""

    widget = _EventsWidget

    def to_python(self, value: Any) -> list[str]:
        events = value or []
        if ALL_EVENTS_PATTERN in events:
            return [ALL_EVENTS_PATTERN]
        positions = {event_type.name: index for index, event_type in enumerate(event_types())}
        return sorted(events, key=lambda name: (positions.get(name, len(positions)), name))


class EventsSection(Section[Endpoint]):
    """The event type picker."""

    form: EndpointForm
    template_name = "webhooks_app/forms/events.html"

    def get_fields(self) -> Fields:
        """Return the fields."""
        return {"events": _EventsField(label=_("Events to send"), required=False)}

    def is_in(self, data: Data) -> bool:
        """Return True, because browsers do not submit empty checkboxes."""
        return True

    def list_settings(self) -> list[Setting]:
        """Return the selection, which includes the typed patterns."""
        return [Setting(self.fields, other_inputs=["events_typed"])]

    def validate(self, data: Data) -> None:
        """Reject an empty selection, unless the endpoint already has one."""
        had_none = self.instance is not None and not self.instance.events
        if self.form.requires_events and not data.get("events") and not had_none:
            self.form.add_error("events", _("Select at least one event type."))

    @cached_property
    def offered_types(self) -> list[EventType]:
        """The event types that the user can select."""
        return get_offered_types(self.form.actor, self.instance)

    @cached_property
    def groups(self) -> list[Group]:
        """The checkboxes, with the selected ones first."""
        return group_event_choices(self.offered_types, self.form.chosen, self.form.hidden)

    @property
    def counts(self) -> dict[str, int]:
        """The numbers of selected and of listed event types."""
        types = [choice for group in self.groups for choice in group.choices if choice.is_registered]
        return {"selected": sum(choice.is_sent for choice in types), "total": len(types)}

    @property
    def examples(self) -> list[tuple[str, str]]:
        """The name and the example data of each event type that has an example."""
        return [
            (event_type.name, _format_example(event_type))
            for event_type in map(publish_event_type, self.offered_types)
            if event_type.sent_example is not None
        ]

    @property
    def has_search(self) -> bool:
        """Whether there are enough event types to show a search field."""
        return len(self.offered_types) >= MIN_TYPES_FOR_SEARCH


@cache
def _format_example(event_type: PublishedType) -> str:
    return json.dumps(event_type.sent_example, indent=2, ensure_ascii=False)


def group_event_choices(
    offered_types: Sequence[EventType], chosen: Sequence[str], forbidden_types: Collection[str]
) -> list[Group]:
    """Group the event types. Chosen patterns that fit no checkbox get a group of their own."""
    types_by_title: dict[str, list[EventType]] = {}
    for event_type in offered_types:
        types_by_title.setdefault(group_title(event_type.name), []).append(event_type)
    groups = [_build_group(title, types, chosen, forbidden_types) for title, types in types_by_title.items()]
    listed = {choice.name for group in groups for choice in (group.whole, *group.choices) if choice}
    others = [
        Choice(name, _("Retired") if is_retired(name) else "")
        for name in chosen
        if name not in listed and name != ALL_EVENTS_PATTERN
    ]
    if others:
        groups.append(Group(_("Other"), others))
    return sorted(groups, key=lambda group: not any(choice.is_sent for choice in group.choices))


def _build_group(
    title: str, types: Sequence[EventType], chosen: Sequence[str], forbidden_types: Collection[str]
) -> Group:
    unsent = set(find_uncovered_patterns(chosen, [event_type.name for event_type in types]))
    choices = [
        Choice(
            event_type.name,
            str(event_type.title or event_type.description or ""),
            is_chosen=event_type.name in chosen,
            is_sent=event_type.name not in unsent,
            is_registered=True,
        )
        for event_type in types
    ]
    choices.sort(key=lambda choice: not choice.is_sent)
    match = _PREFIX.match(types[0].name)
    prefix = match[0] if match else ""
    # A pattern is offered only if it covers the whole group, and no type that the user may not receive.
    if (
        not prefix
        or not all(choice.name.startswith(prefix) for choice in choices)
        or any(name.startswith(prefix) for name in forbidden_types)
    ):
        return Group(title, choices)
    return Group(title, choices, Choice(f"{prefix}*", is_chosen=f"{prefix}*" in chosen))
