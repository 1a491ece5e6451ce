"""The name of a proxy model finds the events of its rows."""

import pytest
from django.db import transaction

from tests.support.connect.models import RushOrder, registry
from webhooks_app import create_endpoint, emit
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
QUEUE_URL = "memory://localhost/orders"


@pytest.fixture(autouse=True)
def _settings(configure):
    configure(QUEUE="poll", DEV_RECEIVERS=True, DESTINATIONS=["memory"])


@pytest.mark.parametrize("listing", ["events", "deliveries"])
def test_events_are_found_by_the_name_of_a_proxy_model(api, monkeypatch, listing):
    monkeypatch.setattr("webhooks_app.actions.deliveries.search.apps", registry)
    create_endpoint(QUEUE_URL, ["*"], platform=True)
    instance = RushOrder(pk=7)
    instance._state.adding = False
    with transaction.atomic():
        # A stored event can have either name as the kind of its owner.
        for owner in (("rushorder", 7), instance, ("order", 8), ("invoice", 7)):
            emit("order.paid", {}, owner=owner)
    inline.fan_out()
    client = api("platform")
    expected = {"rushorder&owner_id=7": 2, "order&owner_id=7": 1, "order": 2, "invoice": 1}
    pages = {query: client.get(f"/{listing}?owner_kind={query}").json() for query in expected}
    assert {query: len(page["data"]) for query, page in pages.items()} == expected
