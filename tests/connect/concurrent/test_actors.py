"""A filter that excludes one actor passes the change that another actor makes concurrently."""

import json

import pytest

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import endpoints, event_context
from webhooks_app.worker import inline

from .configurations import Configuration
from .shop import change, create_shop

pytestmark = pytest.mark.pg


def rename(row, actor):
    with event_context(actor=actor):
        change(row, name=actor)


@pytest.mark.parametrize("commit_order", [(0, 1), (1, 0)], ids=["editor first", "sync first"])
@pytest.mark.parametrize(("edited", "synced"), [("order", "order"), ("line", "order")])
def test_change_of_another_actor_arrives(schedule, configure, edited, synced, commit_order):
    configure(PULL_ENDPOINTS=True)
    shop = create_shop()
    schedule.connect(Configuration(option="changes"))
    endpoint = endpoints.create_pull(
        ["updated"], shop.regions[0].pk, filter={"context.actor": {"$ne": "sync"}}
    ).endpoint
    editor, sync = schedule.begin(2)
    editor.write(rename, getattr(shop, edited), "editor")
    sync.write(rename, getattr(shop, synced), "sync")
    schedule.commit(commit_order, pause_after=1)
    for started in reversed(schedule.committing):
        started.resume()
    for started in schedule.transactions:
        started.future.result(TIMEOUT_SECONDS)
    inline.run()
    (event,) = [json.loads(message.body) for message in endpoints.pull(endpoint)]
    assert event["context"] == {"actor": "editor"}
    order = event["data"]
    assert (order if edited == "order" else order["lines"][0])["name"] == "editor"
