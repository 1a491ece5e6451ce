"""A new row in a generic relation does not keep a deferred block from comparing states."""

import pytest
from django.db import transaction

from tests.support.connect.model_events import connect, updates
from tests.support.connect.models import Ticket


def serialize(ticket):
    return {"name": ticket.name, "comments": ticket.comments.count()}


@pytest.mark.parametrize(
    ("compared", "name", "expected"),
    [
        (["name"], "closed", [{"name": "open"}]),
        (True, "closed", [{"name": "open"}]),
        (True, "open", [None]),  # The comment emits, although the state before it is unknown.
    ],
)
def test_save_after_a_new_comment_is_compared(tables, compared, name, expected):
    ticket = Ticket.objects.create(name="open")
    connect(serialize, Ticket, related=["comments"], only_if_changed=compared, include_previous=True)
    with transaction.atomic():
        ticket.comments.create()
        ticket.name = name
        ticket.save()
    assert [data.get("_previous") for data in updates()] == expected
