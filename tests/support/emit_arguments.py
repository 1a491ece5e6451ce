"""Arguments of `emit()` in the forms that Python programs use, each with the plain value that it means."""

import json
from enum import Enum, IntEnum, StrEnum

from asgiref.sync import async_to_sync
from django.db import transaction
from django.db.models import IntegerChoices, TextChoices
from django.utils.functional import SimpleLazyObject, lazystr
from django.utils.safestring import SafeString
from hypothesis import strategies as st
from markupsafe import Markup

from webhooks_app import aemit, aemit_many, emit, emit_many
from webhooks_app.models import OutboxEntry, OwnerSequence


class Masked(str):
    __slots__ = ()

    def __str__(self):
        return "***"


def as_member(base, **options):
    return lambda value: base("Constants", {"MEMBER": value}, **options).MEMBER


def as_lazy_object(value):
    return SimpleLazyObject(lambda: value)


TEXT_FORMS = [
    as_member(Enum, type=str),
    as_member(StrEnum),
    as_member(TextChoices),
    Masked,
    Markup,
    SafeString,
    str,
]
NUMBER_FORMS = [as_member(IntEnum), as_member(IntegerChoices), int]


def in_forms(values, forms):
    """Draw pairs of an argument and its text."""
    return st.builds(lambda value, form: (form(value), str(value)), values, st.sampled_from(forms))


def list_pairs(pairs):
    return [value for value, _ in pairs], [text for _, text in pairs]


TEXTS = st.text("aZ7é\"'\\<{%", min_size=1, max_size=4) | st.just("NULL")
# A longer number would exceed the length of an ID.
NUMBERS = st.integers(-(2**128), 2**128)
NUMBERS_AND_UUIDS = in_forms(NUMBERS, NUMBER_FORMS) | st.uuids().map(lambda value: (value, str(value)))
IDS = in_forms(TEXTS, [*TEXT_FORMS, as_lazy_object]) | NUMBERS_AND_UUIDS
ARGUMENTS = st.fixed_dictionaries(
    {
        "type": in_forms(st.just("order.paid"), TEXT_FORMS),
        "data": in_forms(TEXTS, [*TEXT_FORMS, lazystr]).map(lambda pair: list_pairs([pair])),
    },
    optional={
        "tenant": IDS,
        "identity": IDS,
        "subject": IDS | in_forms(TEXTS, [lazystr]),
        "owner": st.tuples(IDS, IDS).map(list_pairs),
        "channels": st.lists(IDS, max_size=2).map(list_pairs),
        "event_id": in_forms(st.just("order-7"), TEXT_FORMS) | NUMBERS_AND_UUIDS,
        "environment": in_forms(st.sampled_from(["live", "test"]), [*TEXT_FORMS, lazystr, as_lazy_object]),
    },
)

OTHER_EVENT = {"type": "order.shipped", "data": {}}
CALLS = {
    "emit": lambda values: emit(**values),
    "aemit": lambda values: async_to_sync(aemit)(**values),
    "emit_many alone": lambda values: emit_many([values])[0],
    "emit_many repeated": lambda values: emit_many([values, values])[0],
    "emit_many": lambda values: emit_many([values, OTHER_EVENT])[0],
    "aemit_many": lambda values: async_to_sync(aemit_many)([values, OTHER_EVENT])[0],
}
COLUMNS = "event_id type tenant_id identity_id subject owner_kind owner_id sequence channels environment body"


def read_stored_row(alias, call, values):
    """Return what a call stores, without its time and a generated ID, and roll it back."""
    with transaction.atomic(using=alias):
        event_id = call(values).id
        row = OutboxEntry.objects.using(alias).values(*COLUMNS.split()).get(event_id=event_id)
        row["counters"] = set(OwnerSequence.objects.using(alias).values_list("tenant_id", "kind", "owner_id"))
        transaction.set_rollback(True, using=alias)
    row["body"] = json.loads(bytes(row["body"]))
    del row["body"]["occurred_at"]
    if "event_id" not in values:
        del row["event_id"], row["body"]["id"]
    return row


def read_stored_rows(alias, arguments):
    """Return the row that each call stores for the arguments, and the row of their plain values."""
    given = {name: value for name, (value, _) in arguments.items()}
    plain = {name: text for name, (_, text) in arguments.items()}
    rows = {name: read_stored_row(alias, call, given) for name, call in CALLS.items()}
    return rows, read_stored_row(alias, CALLS["emit"], plain)
