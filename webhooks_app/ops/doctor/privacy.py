"""The doctor check for opt-ins to personal fields that have been renamed."""

from collections import defaultdict
from collections.abc import Iterator
from functools import cache

from ...event_types import EventType, get_event_type, list_protected_types, match_event_types
from ...event_types.schemas import has_path
from ...models import Endpoint
from .finding import Finding, warning

SUBJECT = "personal fields"
MAX_LISTED_ENDPOINTS = 50


def check_opt_ins() -> Iterator[Finding]:
    """Report the endpoints that have opted in to a personal field only under its old name."""
    rows = Endpoint.objects.filter(deleted_at=None, formats__0__payload_mode__in=("fat", "snapshot"))
    ids_by_field: dict[str, list[str]] = defaultdict(list)
    find_missing = cache(lambda events, opt_ins: list(_find_missing_opt_ins(events, opt_ins)))
    for endpoint in rows.only("public_id", "events", "formats").order_by("pk").iterator():
        for field in find_missing(tuple(endpoint.events), tuple(endpoint.acknowledged_fields)):
            ids_by_field[field].append(endpoint.public_id)
    for field, ids in sorted(ids_by_field.items()):
        listed = ", ".join(ids[:MAX_LISTED_ENDPOINTS])
        if len(ids) > MAX_LISTED_ENDPOINTS:
            listed += f" and {len(ids) - MAX_LISTED_ENDPOINTS} more"
        yield warning(
            SUBJECT,
            f"endpoints that opted in to an earlier field, but do not receive {field}: {listed}",
            "If the field was renamed, ask their owners to add it to acknowledged_fields. Otherwise, "
            "remove the earlier opt-in after its events have been pruned.",
        )


def _find_missing_opt_ins(events: tuple[str, ...], opt_ins: tuple[str, ...]) -> Iterator[str]:
    for definition in match_event_types(events, list_protected_types()):
        for path in () if definition.retired else definition.current_personal:
            field = f"{definition.name}:{path}"
            if field not in opt_ins and any(_may_be_old_name(opt_in, definition, path) for opt_in in opt_ins):
                yield field


def _may_be_old_name(opt_in: str, definition: EventType, path: str) -> bool:
    """Return whether an opt-in can be for this field, from before the field or its type was renamed."""
    if opt_in.startswith(f"{definition.name}:"):
        old_path = opt_in.removeprefix(f"{definition.name}:")
        schemas = (definition.schema or {}, *definition.previous_schemas.values())
        have_coexisted = any(has_path(schema, old_path) and has_path(schema, path) for schema in schemas)
        return old_path not in definition.current_personal and not have_coexisted
    old_type = get_event_type(opt_in.removesuffix(f":{path}"))
    return opt_in.endswith(f":{path}") and (old_type is None or old_type.retired)
