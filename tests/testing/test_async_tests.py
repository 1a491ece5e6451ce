"""`captured_events()` in a test that runs in an event loop."""

import asyncio

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.db import connections, transaction

from tests.support.connect.model_events import connect
from tests.support.pipeline.driving import committed
from webhooks_app import aemit, broadcast, emit
from webhooks_app.models import OutboxEntry
from webhooks_app.testing import captured_events
from webhooks_app.testing.fixtures import webhook_events

__all__ = ["webhook_events"]


@transaction.atomic
def emit_and_roll_back():
    emit("order.lost", {})
    transaction.set_rollback(True)


async def capture_every_kind():
    connect(lambda group: {"name": group.name}, Group)
    with captured_events() as events:
        assert list(events) == []
        await aemit("order.paid", {"id": 7})
        assert events[0].data == {"id": 7}
        await sync_to_async(emit_and_roll_back)()
        await Group(name="a").asave()
        assert len(events) == 2
        await sync_to_async(transaction.atomic(broadcast))("shop.closed", {})
        assert [captured.type for captured in events.broadcasts] == ["shop.closed"]
    assert [event.type for event in events] == ["order.paid", "created"]
    assert len(events.broadcasts) == 1
    assert not await OutboxEntry.objects.filter(dispatched_at=None).aexists()


@pytest.mark.django_db
def test_async_method_of_a_test_case():
    async_to_sync(capture_every_kind)()


@committed
def test_event_loop_of_a_pytest_plugin():
    async def run_test():
        async with ThreadSensitiveContext():  # This ends the thread of the queries afterward.
            try:
                await capture_every_kind()
            finally:
                await sync_to_async(connections.close_all)()

    asyncio.run(run_test())


def test_fixture_is_read_in_an_event_loop(webhook_events):
    async def pay():
        await aemit("order.paid", {})
        return [event.type for event in webhook_events]

    assert async_to_sync(pay)() == ["order.paid"]
