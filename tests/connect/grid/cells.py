"""The dimensions of the grid."""

from itertools import combinations, product
from typing import NamedTuple

# The path from a customer to each kind of relation.
RELATIONS = {
    "foreign key": "plan",
    "one-to-one": "card",
    "generic foreign key": "source",
    "reverse one-to-one": "subscription",
    "nested reverse one-to-one": "plan__discount",
    "reverse foreign key": "orders",
    "many-to-many": "tags",
    "generic relation": "notes",
}
FORWARD = ("foreign key", "one-to-one", "generic foreign key")
TO_MANY = ("reverse foreign key", "many-to-many", "generic relation")
STATES = (
    "not loaded",
    "stored",
    "changed",
    "unsaved",
    "saved afterwards",
    "deleted",
    "deleted by a query",
    "moved away",
    "moved here",
)
READERS = ("serializer", "children", "tenant", "condition")
# A strict reader raises an exception if the relation is empty. Linked children are many-to-many. A closing
# condition also fails after the cell's save. An attribute is set by the view, and has the tenant.
FURTHER_READERS = (
    "strict serializer",
    "strict tenant and serializer",
    "tenant and children",
    "linked children",
    "closing condition",
    "condition with attribute",
)
OPTIONS = [
    names
    for count in range(4)
    for names in combinations(("related", "only_if_changed", "use_loaded_relations"), count)
]
OPERATIONS = ("create", "update", "delete")
CALLERS = ("autocommit", "atomic", "admin")
# What a `suppress_model_events()` block covers. The tests add these to a sample of `CELLS`.
SUPPRESSIONS = ("all models", "the customer", "another model", "an earlier write")
# The states that a form can produce. An "unsaved" inline is a new one that is marked for deletion.
INLINE_STATES = {
    "create": ("not loaded", "unsaved", "saved afterwards"),
    "update": ("not loaded", "stored", "changed", "unsaved", "saved afterwards", "deleted"),
    "delete": ("not loaded",),
}
# With a forward relation, the customer is the inline, on the page of the related object.
PAGE_STATES = {
    "create": ("stored", "changed", "unsaved"),
    "update": ("stored", "changed"),
    "delete": ("stored", "changed"),
}


class Cell(NamedTuple):
    relation: str
    state: str
    operation: str
    caller: str
    reader: str
    options: tuple[str, ...] = ()
    suppression: str = ""


def is_included(cell):
    """Omit the cells that cannot occur, and vary only the reverse one-to-one relation in every way."""
    omitted_caller = "autocommit" if cell.state == "saved afterwards" else "atomic"
    is_variation = cell.caller == omitted_caller or cell.reader in FURTHER_READERS
    if is_variation and cell.relation != "reverse one-to-one":
        return False
    if cell.relation == "generic foreign key" and "related" in cell.options:
        return False
    if cell.caller == "admin":
        states = PAGE_STATES if cell.relation in FORWARD else INLINE_STATES
        return cell.relation != "nested reverse one-to-one" and cell.state in states[cell.operation]
    if cell.operation == "delete":
        return cell.state != "saved afterwards"
    if cell.operation == "create" and cell.relation in TO_MANY:
        return cell.state in ("not loaded", "unsaved", "saved afterwards", "moved here")
    return True


_COMBINATIONS = product(RELATIONS, STATES, OPERATIONS, CALLERS, READERS + FURTHER_READERS, OPTIONS, [""])
CELLS = [cell for cell in map(Cell._make, _COMBINATIONS) if is_included(cell)]
