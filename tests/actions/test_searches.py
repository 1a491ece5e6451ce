"""Event searches have a timeout and a concurrency limit, because each one occupies a web thread."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, URL, make_endpoint, tenant
from webhooks_app.actions.access import quotas
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.exceptions import InvalidRequest, TooManyRequests
from webhooks_app.models import Endpoint
from webhooks_app.pipeline.deliveries import requeue

pytestmark = pytest.mark.django_db

SINCE = timezone.now() - timedelta(days=1)
SEARCHES: dict[str, Callable[[Endpoint], Any]] = {
    "missed": lambda row: list_missed_events(tenant(), row),
    "replay": lambda row: replay(tenant(), row, since=SINCE),
    "recover": lambda row: recover(tenant(), row, since=SINCE),
    "bulk retry": lambda row: bulk_retry(tenant(), endpoint=row),
    "other headers": lambda row: update_endpoint(tenant(), row, {"headers": [{"name": "X-A", "value": "1"}]}),
    "from the earliest": lambda _: register_endpoint(
        tenant(), {"url": URL, "events": ["*"], "earliest": True}
    ),
}


@pytest.mark.parametrize("name", SEARCHES)
def test_concurrent_searches_are_limited(name: str, network: Callable[..., None]) -> None:
    row = make_endpoint()
    network(MAX_WAITING_REQUESTS=1)
    with quotas.limit_query_time(OPERATOR, "since"), pytest.raises(TooManyRequests):
        SEARCHES[name](row)
    SEARCHES[name](row)


def test_replay_holds_its_slot_while_writing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Writing a thousand copies and deliveries can cost as much as the search."""
    row, taken = make_endpoint(), []
    monkeypatch.setattr(
        requeue, "queue", lambda *_, **__: taken.append(len(quotas._slots._slot_owners.get()))
    )
    replay(tenant(), row, since=SINCE)
    assert taken == [1]


@pytest.mark.pg
def test_slow_search_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quotas, "SEARCH_TIMEOUT_SECONDS", 0.05)
    with (
        pytest.raises(InvalidRequest, match="since: covers too many events"),
        quotas.limit_query_time(tenant(), "since"),
    ):
        connection.cursor().execute("SELECT pg_sleep(60)")
