"""`webhooks_advance_sequences` with other margins and commands. See also `tests/manual`."""

import pytest
from django.db import transaction

from tests.support.commands import run
from webhooks_app import emit
from webhooks_app.models import OwnerSequence

pytestmark = pytest.mark.django_db(databases=["default", "second"])

COMMAND = "webhooks_advance_sequences"


def get_next_number(order_id, using="default"):
    with transaction.atomic(using=using):
        return emit("order.paid", {}, tenant="acme", owner=("order", order_id), using=using).sequence


def test_margins_add_up_and_move_with_the_outbox(settings):
    get_next_number("old")
    assert run(COMMAND, "--by", "10").out == "Counters advanced by 10 in default: 1\n"
    assert get_next_number("between") == 11
    run(COMMAND, "--by", "100")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}
    run("webhooks_copy_sequences", "default", "second")

    assert [get_next_number(name, "second") for name in ("old", "between", "new")] == [112, 112, 111]


@pytest.mark.parametrize("margin", ["0", "-5", "1e6", str(10**13)])
def test_invalid_margin(margin):
    assert "--by" in run(COMMAND, "--by", margin).fault
    assert not OwnerSequence.objects.exists()
