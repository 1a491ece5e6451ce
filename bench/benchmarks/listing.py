"""Latency of listing one endpoint's deliveries through the API, with millions of rows."""

import time
from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Any

from django.db import connection
from django.test import Client
from django.utils import timezone

from bench import filling, old_rows
from bench.benchmarks import Run
from bench.benchmarks.throughput import TENANT
from bench.receiver import percentile
from bench.results import Result, at_most
from webhooks_app.actions.access.actor import WEBHOOKS_READ, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import Endpoint

DEPTHS = (1, 10, 100, 1_000)
ENDPOINTS, RARE = 10, "order.cancelled"
# One delivery in 1,000 is dead, and one event in 500 has a different type.
_ADD_RARE_ROWS = (
    """UPDATE webhooks_app_delivery SET state = 'exhausted', last_error = 'status_5xx',
    first_delivered_at = NULL WHERE event_id % 1000 = 0""",
    "UPDATE webhooks_app_event SET type = 'order.cancelled' WHERE id % 500 = 1",
    "VACUUM ANALYZE",
)


def list_deliveries(run: Run) -> Iterator[Result]:
    """Measure pages at several depths, and the first page for each filter, including one with no matches."""
    deliveries, times = run.size(5_000_000, 100_000), run.size(100, 10)
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        ids = filling.add_endpoints([(TENANT, url)] * ENDPOINTS)
        old_rows.fill(TENANT, ids, deliveries, attempts=False)
        with connection.cursor() as cursor:
            for statement in _ADD_RARE_ROWS:
                cursor.execute(statement)
        pages = Pages(Endpoint.objects.get(pk=ids[ENDPOINTS // 2]).public_id)
        pages.p95(10, {})
        metrics: dict[str, Any] = {"deliveries": deliveries, "requests_each": times}
        metrics |= {
            f"page_{depth}_p95_ms": pages.p95(times, query) for depth, query in pages.walk(max(DEPTHS))
        }
        metrics |= {f"{name}_p95_ms": pages.p95(times, query) for name, query in _filters().items()}
    p95s = {name: value for name, value in metrics.items() if name.endswith("_p95_ms")}
    metrics["slowest"] = max(p95s, key=lambda name: p95s[name])
    metrics["slowest_p95_ms"] = p95s[metrics["slowest"]]
    yield Result("listing", metrics, (at_most("slowest_p95_ms", 50),))


def _filters() -> dict[str, dict[str, str]]:
    middle, earlier = (timezone.now() - timedelta(days=days) for days in (15, 22))
    return {
        "state_delivered": {"state": "delivered"},
        "state_exhausted": {"state": "exhausted"},
        "state_pending": {"state": "pending"},
        "status_succeeded": {"status": "succeeded"},
        "status_dead": {"status": "dead"},
        "status_failed": {"status": "failed"},
        "error_rare": {"error": "status_5xx"},
        "error_none": {"error": "timeout"},
        "type_common": {"event_type": old_rows.sample.TYPE},
        "type_rare": {"event_type": RARE},
        "type_none": {"event_type": "never.emitted"},
        "since": {"since": middle.isoformat()},
        "until": {"until": middle.isoformat()},
        "since_until": {"since": earlier.isoformat(), "until": middle.isoformat()},
        "dead_of_type": {"status": "dead", "event_type": RARE},
    }


class Pages:
    """An in-process API client that lists one endpoint's deliveries with a platform key."""

    def __init__(self, webhook: str) -> None:
        actor = operator("command", "bench")
        key = create_api_key(actor, scope="platform", permissions=[WEBHOOKS_READ], name="bench").key
        self._client = Client(headers={"authorization": f"Bearer {key}", "host": "localhost"})
        self._path = f"/v1/webhooks/{webhook}/deliveries"

    def get(self, query: Mapping[str, str]) -> dict[str, Any]:
        """Fetch a page. Raise RuntimeError if the request fails."""
        response = self._client.get(self._path, query)
        if response.status_code != 200:
            raise RuntimeError(f"{query}: {response.status_code} {response.content.decode()}")
        page: dict[str, Any] = response.json()
        return page

    def p95(self, times: int, query: Mapping[str, str]) -> float:
        """Repeat a request and return the 95th percentile latency in milliseconds."""
        durations = []
        for _ in range(times):
            started = time.perf_counter()
            self.get(query)
            durations.append(time.perf_counter() - started)
        return round(percentile(sorted(durations), 95) * 1000, 1)

    def walk(self, depth: int) -> Iterator[tuple[int, dict[str, str]]]:
        """Follow the pagination, and yield the depth and query of each page in DEPTHS."""
        query: dict[str, str] = {}
        for number in range(1, depth + 1):
            if number in DEPTHS:
                yield number, query
            cursor = self.get(query)["next_cursor"]
            if cursor is None:
                return
            query = {"cursor": cursor}
