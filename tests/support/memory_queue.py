"""Deliver events to an endpoint in memory."""

import json

import pytest
from django.db import transaction

from webhooks_app import emit
from webhooks_app.destinations import memory
from webhooks_app.worker import inline

QUEUE_URL = "memory://localhost/orders"


@pytest.fixture(autouse=True)
def allow_memory_queue(configure):
    configure(QUEUE="poll", DEV_RECEIVERS=True, DESTINATIONS=["memory"])


def deliver(event_type, data):
    """Emit an event, and return the envelope that the last endpoint received."""
    with transaction.atomic():
        emit(event_type, data)
    inline.run()
    return json.loads(memory.records_in("orders")[-1].body)
