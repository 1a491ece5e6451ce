"""Python objects as data, IDs with whitespace, and async callers."""

import gc
import json
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from typing import Any

import pydantic
import pytest
from asgiref.sync import async_to_sync

from webhooks_app.events import aemit, aemit_many, emit
from webhooks_app.exceptions import InvalidEvent, OutboxError
from webhooks_app.models import OutboxEntry


class Status(Enum):
    PAID = "paid"


@dataclass(slots=True)
class Box:
    content: Any


class Payment(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(serialization_alias="totalAmount")
    status: Any = Status.PAID
    internal: str = pydantic.Field("secret", exclude=True)


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (Status.PAID, "paid"),
        ({Status.PAID: 2}, {"paid": 2}),
        (Box([Box(Decimal("1.10")), Status.PAID]), {"content": [{"content": "1.10"}, "paid"]}),
        ({1: Payment(amount=Decimal("1.10"))}, {"1": {"totalAmount": "1.10", "status": "paid"}}),
    ],
)
def test_structures_are_sent_as_json(db: None, data: Any, expected: Any):
    emit("order.paid", data)
    assert json.loads(bytes(OutboxEntry.objects.get().body))["data"] == expected


def test_invalid_structures_are_rejected_with_the_cause(db: None):
    cycle = Box(None)
    cycle.content = cycle
    for data, message in [
        (Box([float("nan")]), "/data/content/0"),
        (cycle, "contains itself"),
        ({Status.PAID: 1, "paid": 2}, "equals another key"),
        (Box, "not JSON serializable"),
        (Payment(amount=Decimal(1), status=object()), "pydantic"),
    ]:
        with pytest.raises(InvalidEvent, match=message):
            emit("order.paid", data)


@pytest.mark.parametrize("argument", ["tenant", "identity"])
@pytest.mark.parametrize("value", ["acme ", "\ufeffacme"])
def test_id_with_whitespace_is_kept_with_one_warning(db: None, caplog: Any, argument: str, value: str):
    for _ in range(2):
        emit("order.paid", {}, **{argument: value})
    assert OutboxEntry.objects.filter(**{f"{argument}_id": value}).count() == 2
    assert caplog.text.count(f"The {argument} ID {value!a} starts or ends with whitespace") == 1


def test_async_functions_commit_their_own_transaction(transactional_db: None):
    event = {"type": "order.paid", "data": {}, "tenant": "acme", "owner": ("order", 7)}

    async def view() -> list[Any]:
        with pytest.raises(OutboxError, match="aemit"):
            emit(**event)
        with pytest.raises(InvalidEvent):
            await aemit_many([event, {**event, "data": b""}])
        return [await aemit(**event), *await aemit_many([event, event])]

    assert [ref.sequence for ref in async_to_sync(view)()] == [1, 2, 3]
    assert OutboxEntry.objects.filter(tenant_id="acme").count() == 3
    gc.collect()  # The tracebacks keep asgiref's event loop thread alive.
