"""`load_row()` returns what a queryset returns, also where it reuses a compiled statement."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest
from django.contrib.sessions.models import Session

from tests.support.connect.models import Coupon, Gift, Order, Payment, Price, RushOrder, Scan
from webhooks_app.connect.instances import load_row

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


def describe(row):
    values = {name: (type(value), value) for name, value in vars(row).items() if name != "_state"}
    return type(row), row._state.db, row._state.adding, values


def test_rows_equal_those_of_a_queryset(tables):
    rows = [
        Payment.objects.create(amount=5, paid_at=NOON, details={"a": [1.5, None]}),
        Payment.objects.create(amount=Decimal("0.10"), details="text"),
        Price.objects.create(euros=2),
        Scan.objects.create(file="a.txt"),
        Order.objects.create(coupon=Coupon.objects.create()),
        RushOrder.objects.create(),
        Gift.objects.create(),
        Session.objects.create(session_key="100%s", expire_date=NOON),
    ]
    for row in rows:
        model = type(row)
        assert describe(load_row(model, row.pk, "default")) == describe(model.objects.get(pk=row.pk))


@pytest.mark.parametrize("pk", [None, 7, "7"])
def test_missing_row(tables, pk):
    assert load_row(Order, pk, "default") is None
