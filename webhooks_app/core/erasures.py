"""State what an erasure covers, in the words that all interfaces share."""

from collections.abc import Sequence
from typing import Final, TypedDict

from .text.readable import make_readable

MAX_NAMED: Final = 20


class Selection(TypedDict, total=False):
    """What an erasure selects, without the values that could identify a person.

    The numbers are missing until the events have been counted.

    Attributes:
        criteria: The names of the criteria.
        is_removal: Whether the erasure completes the removal of a tenant.
        events: The number of matching events, with or without a payload.
        tenants: The number of their tenants.
        unmatched: The number of owners and event IDs that match no event.
        ambiguous: The number of payloads whose owner may be a row of another model with the same name.
    """

    criteria: list[str]
    is_removal: bool
    events: int
    tenants: int
    unmatched: int
    ambiguous: int


def name_erasure(selection: Selection, tenant_id: str | None) -> str:
    """Return the title of an erasure's job."""
    if tenant_id is None:
        return "Erase selected payloads of all tenants"
    if selection.get("is_removal"):
        return f"Remove tenant {make_readable(tenant_id)}"
    part = "all" if _is_whole_tenant(selection) else "selected"
    return f"Erase {part} payloads of tenant {make_readable(tenant_id)}"


def describe_selection(
    selection: Selection, tenant_id: str | None, environment: str | None, unmatched: Sequence[str] = ()
) -> str:
    """State the scope, and what the count has found. `unmatched` has those values, if they are known."""
    sentences = [_describe_scope(selection, tenant_id, environment)]
    if unmatched:
        names = ", ".join(map(make_readable, unmatched[:MAX_NAMED]))
        rest = f" and {len(unmatched) - MAX_NAMED:,} more" if len(unmatched) > MAX_NAMED else ""
        sentences.append(f"These match no event: {names}{rest}.")
    elif selection.get("unmatched"):
        sentences.append(f"Owners and event IDs that match no event: {selection['unmatched']:,}.")
    elif selection.get("events") == 0:
        sentences.append("No event matches.")
    if selection.get("unmatched") or selection.get("events") == 0:
        sentences.append("All values are case-sensitive.")
    if selection.get("ambiguous"):
        sentences.append(
            f"Ambiguous payloads: {selection['ambiguous']:,}. Several models have the name of their owner's "
            "kind, so they may belong to another row. They are included, so that none is missed."
        )
    return " ".join(sentences)


def _describe_scope(selection: Selection, tenant_id: str | None, environment: str | None) -> str:
    limit = "" if environment is None else f", in the {environment} environment"
    if tenant_id is None:
        count = f" Tenants with matching events: {selection['tenants']:,}." if "tenants" in selection else ""
        return f"This covers all tenants{limit}.{count}"
    part = "the whole tenant" if _is_whole_tenant(selection) else "only the matching events of the tenant"
    return f"This covers {part} {make_readable(tenant_id)}{limit}."


def _is_whole_tenant(selection: Selection) -> bool:
    return selection.get("criteria") == ["tenant_id"]
