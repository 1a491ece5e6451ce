"""The cost of a Prometheus scrape, with and without disabled endpoints and their tenants' events."""

import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from statistics import median

from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_most
from bench.stage import use_database
from webhooks_app.actions.access.actor import WEBHOOKS_READ, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import EndpointState

WORKING_ENDPOINTS = 100
BUSY_TENANTS = 50
MISSED_PER_ENDPOINT = 3
SCRAPES_PER_ROUND = 5
_EVENTS = """INSERT INTO webhooks_app_event
(public_id, type, tenant_id, environment, body, occurred_at, recorded_at, fanned_out_at, fan_out_cursor)
SELECT 'evt_' || %(type)s || n, %(type)s, 'off-' || n %% %(tenants)s, 'live', '{}', now(), now(), now(), 0
FROM generate_series(1, %(count)s) n"""
_FAILED_DELIVERIES = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts,
step, deferrals, lapses, position, occurred_at, last_error, created_at, finished_at)
SELECT p.id, e.id, 'exhausted', 0, 1, 0, 0, 0, e.id, now(), 'status_5xx', now(), now()
FROM webhooks_app_endpoint p JOIN webhooks_app_event e USING (tenant_id) WHERE e.type = 'order.paid'"""


def scrape_with_disabled_endpoints(run: Run) -> Iterator[Result]:
    """Scrape three databases alternately.

    In `disabled`, each disabled endpoint has missed events that were never queued. In `failed`, those events
    have failed deliveries, which the scrape counts up to its cap.
    """
    endpoints = run.size(3_000, 300)
    events = run.size(200_000, 20_000)
    with ExitStack() as stack:
        sides = {}
        for side in ("base", "disabled", "failed"):
            stage = stack.enter_context(run.stage())
            url = stage.receiver.endpoint("fast")
            filling.add_endpoints([(f"on-{number}", url) for number in range(WORKING_ENDPOINTS)])
            if side != "base":
                _add_disabled_endpoints(url, endpoints, events, has_failures=side == "failed")
            with connection.cursor() as cursor:
                cursor.execute("VACUUM ANALYZE")
            sides[side] = _Scraper(stage.name)
        for _ in range(run.size(20, 3)):
            for scraper in sides.values():
                scraper.measure()
    metrics: dict[str, float] = {"disabled_endpoints": endpoints, "events": events}
    for side, scraper in sides.items():
        metrics[f"{side}_queries"] = scraper.queries
        metrics[f"{side}_cpu_ms"] = round(median(scraper.cpu_seconds) * 1000, 1)
        metrics[f"{side}_p50_ms"] = round(median(scraper.seconds) * 1000, 1)
    for side in ("disabled", "failed"):
        metrics[f"{side}_cpu_ratio"] = round(metrics[f"{side}_cpu_ms"] / metrics["base_cpu_ms"], 2)
        metrics[f"{side}_time_ratio"] = round(metrics[f"{side}_p50_ms"] / metrics["base_p50_ms"], 2)
    yield Result("scrape", metrics, (at_most("disabled_cpu_ratio", 1.5),))


def _add_disabled_endpoints(url: str, count: int, events: int, *, has_failures: bool) -> None:
    yesterday = timezone.now() - timedelta(days=1)
    owners = [(f"off-{number}", url) for number in range(count)]
    ids = filling.add_endpoints(owners, events=["order.paid"], created_at=yesterday)
    EndpointState.objects.filter(pk__in=ids).update(
        enabled=False, disabled_at=yesterday, disabled_reason="manual"
    )
    with connection.cursor() as cursor:
        cursor.execute(
            _EVENTS, {"type": "order.paid", "tenants": count, "count": MISSED_PER_ENDPOINT * count}
        )
        cursor.execute(_EVENTS, {"type": "page.viewed", "tenants": BUSY_TENANTS, "count": events})
        if has_failures:
            cursor.execute(_FAILED_DELIVERIES)


class _Scraper:
    """Scrapes one database through the API. CPU time includes this process and the database's session."""

    def __init__(self, database: str) -> None:
        key = create_api_key(operator("command", "bench"), scope="platform", permissions=[WEBHOOKS_READ]).key
        self._client = Client(headers={"authorization": f"Bearer {key}", "host": "localhost"})
        self._database = database
        self.queries = 0
        self.seconds: list[float] = []
        self.cpu_seconds: list[float] = []

    def measure(self) -> None:
        use_database(self._database)
        self._scrape()  # This fills the caches of the new session.
        with CaptureQueriesContext(connection) as queries:
            self._scrape()
        self.queries = len(queries)
        for _ in range(SCRAPES_PER_ROUND):
            cpu_before = _read_cpu_seconds()
            started = time.perf_counter()
            self._scrape()
            self.seconds.append(time.perf_counter() - started)
            self.cpu_seconds.append(_read_cpu_seconds() - cpu_before)

    def _scrape(self) -> None:
        response = self._client.get("/v1/metrics")
        if response.status_code != 200:
            raise RuntimeError(f"{response.status_code} {response.content.decode()}")


def _read_cpu_seconds() -> float:
    # The clock ticks in `stat` are too coarse for one scrape. `schedstat` counts nanoseconds.
    statistics = Path(f"/proc/{connection.connection.info.backend_pid}/schedstat").read_text()
    return time.process_time() + int(statistics.split()[0]) / 1e9
