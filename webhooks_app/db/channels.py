"""Select events and outbox entries by channel, which is a label that `emit(channels=...)` sets."""

from collections.abc import Iterable

from django.db.models import Q, TextField, Value
from django.db.models.functions import Concat, StrIndex
from django.db.models.lookups import GreaterThan

from ..core.matching.channels import SEPARATOR


def has_any_channel(names: Iterable[str]) -> Q:
    """Return a filter for the rows that have at least one of these channels."""
    # The column is a list of names with separators. Adding a separator at both ends lets whole names be
    # matched.
    column = Concat(Value(SEPARATOR), "channels", Value(SEPARATOR), output_field=TextField())
    condition = Q(pk__in=[])
    for name in names:
        # The `contains` lookup would ignore case on SQLite.
        condition |= Q(GreaterThan(StrIndex(column, Value(f"{SEPARATOR}{name}{SEPARATOR}")), 0))
    return condition
