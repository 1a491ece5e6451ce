"""The REST API accepts and returns an event's context."""

import pytest

from tests.support.api.client import errors
from webhooks_app import event_context
from webhooks_app.models import OutboxEntry
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

BODY = {"type": "order.paid", "data": {}}


def test_context_is_returned_before_and_after_fan_out(mine):
    with event_context(actor="middleware", request_id="r1"):
        response = mine.post("/events/batch", {"events": [{**BODY, "context": {"actor": "key:7"}}]})
    ids = [response.json()["data"][0]["id"], mine.post("/events", BODY).json()["id"]]
    for _ in range(2):
        contexts = [mine.get(f"/events/{event_id}").json()["context"] for event_id in ids]
        assert contexts == [{"actor": "key:7", "request_id": "r1"}, None]
        inline.fan_out()


@pytest.mark.parametrize(
    ("context", "path"),
    [("me", "context"), ({"actor": ["a"]}, "context/actor"), ({"actor": "x" * 1_024}, "context")],
)
def test_invalid_context(mine, context, path):
    assert list(errors(mine.post("/events", {**BODY, "context": context}))) == [path]
    batch = {"events": [BODY, {**BODY, "context": context}]}
    assert list(errors(mine.post("/events/batch", batch))) == [f"events/1/{path}"]
    assert not OutboxEntry.objects.exists()
