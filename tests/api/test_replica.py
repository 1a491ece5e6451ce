"""The API reads related rows from the app's database, even if the project routes reads to a replica."""

from typing import Any

from tests.support.api import rows
from tests.support.api.client import Api
from webhooks_app.models import Endpoint


class ReplicaRouter:
    """Send reads to a database that this test is not allowed to query."""

    def db_for_read(self, model: Any, **hints: Any) -> str:
        return "second"


def test_responses_include_rows_that_the_replica_lacks(mine: Api, settings: Any) -> None:
    settings.DATABASE_ROUTERS = [ReplicaRouter()]
    created = mine.post("/webhooks", {"url": "https://x.hooks.test/in", "events": ["*"]}).json()
    assert created["signing"] == mine.get("/webhooks").json()["data"][0]["signing"] == ["v1"]
    delivery = rows.delivery(Endpoint.objects.using("default").get())
    assert mine.get("/deliveries").json()["data"][0]["event_id"] == delivery.event.public_id
