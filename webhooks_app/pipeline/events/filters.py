"""Apply an endpoint's payload filter to events during fan-out, replays, recovery and previews."""

import json
import logging
from dataclasses import dataclass

from ... import conf
from ...core.events.versions import read_pinned_versions
from ...core.filters.conditions import Predicate, compile_filter, list_data_paths, parse_filter
from ...core.filters.values import Values
from ...core.formats import ENVELOPE, Event, FormatOptions
from ...core.json.stored_json import read_formats
from ...core.validation import InvalidValue
from ...destinations.payload import get_personal_fields, get_visible_event

logger = logging.getLogger("webhooks_app.pipeline")

# Payloads are loaded in chunks of this size, to limit the memory that filtering uses.
PAYLOADS_PER_QUERY = 100


@dataclass(frozen=True, slots=True)
class PayloadFilter:
    """A compiled filter and the options that determine which fields its endpoint receives."""

    predicate: Predicate
    options: FormatOptions


def load_filter(stored: object, formats: object) -> PayloadFilter | None:
    """Compile an endpoint's `filter` and `formats` columns. Return None if it has no filter."""
    if stored is None or stored == {}:
        return None
    try:
        predicate = compile_filter(stored)
    except InvalidValue as error:
        logger.warning("A stored payload filter is invalid and matches no events: %s", error)
        return PayloadFilter(lambda _: False, ENVELOPE)
    # A filter that tests no data must not depend on its conversion.
    options = read_filter_options(formats) if list_data_paths(parse_filter(stored)) else ENVELOPE
    return PayloadFilter(predicate, options)


def read_filter_options(formats: object) -> FormatOptions:
    """Return the options in an endpoint's `formats` column that determine which data its filter sees."""
    if not (history := read_formats(formats)):
        return ENVELOPE
    current = history[0]
    return FormatOptions(
        payload=current["payload_mode"],
        fields=frozenset(current["fields"]),
        acknowledged=frozenset(current["acknowledged_fields"]),
        pinned=read_pinned_versions(current),
    )


class FilterInput:
    """An event to filter. Endpoints that receive the same fields share one parsed copy of its data."""

    def __init__(self, event: Event) -> None:
        self._event = event
        self._views: dict[FormatOptions, Values | None] = {}

    @property
    def personal_fields(self) -> frozenset[str]:
        """The fields that are personal now, or were when the event was emitted."""
        return get_personal_fields(self._event.type, self._event.attributes)

    def matches(self, payload_filter: PayloadFilter) -> bool:
        """Return whether the data that the endpoint would receive passes its filter.

        If that data cannot be built, the event counts as matching, so it is not lost and other endpoints are
        not affected. Its delivery is checked again before it is sent. See `pipeline.deliveries.unsubscribed`.
        """
        view = self.get_view(payload_filter.options)
        return view is None or payload_filter.predicate(view)

    def get_view(self, options: FormatOptions) -> Values | None:
        """Return the values that a filter sees with these options, or None if they cannot be built."""
        try:
            return self._views[options]
        except KeyError:
            view = self._views[options] = self._build_view(options)
            return view

    def _build_view(self, options: FormatOptions) -> Values | None:
        try:
            event = get_visible_event(self._event.type, self._event, options, {})
            fields = {"type": event.type, "tenant_id": event.tenant_id, "data": json.loads(event.data)}
            return Values([{**fields, "context": context} if (context := event.context) else fields])
        except conf.InvalidSetting:
            raise
        except Exception as error:  # The project's converter or key service can raise anything.
            logger.warning("A payload filter was skipped because of %s.", type(error).__name__)
            return None
