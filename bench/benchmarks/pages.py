"""Admin and portal performance with millions of attempts and thousands of endpoints, some failing."""

import re
import time
from collections.abc import Iterator
from statistics import median
from typing import Any

from django.contrib.auth.models import User
from django.core.cache import cache
from django.db import connection
from django.test import Client
from django.urls import NoReverseMatch, reverse
from django.utils import timezone

from bench import filling, old_rows
from bench.benchmarks import Run
from bench.benchmarks.throughput import TENANT
from bench.receiver import percentile
from bench.results import Result, at_most
from bench.urls import CUSTOMER
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import Attempt, Delivery, Job

REQUESTS_PER_TURN = 5
# The budgets of the pages that differ from the default of 150 ms and 17 queries. The overview runs the health
# checks, a search for missed events is rate limited, and a customer's page lists those of five endpoints.
MAX_MILLISECONDS = {"customer": 250, "customer_month": 250}
MAX_QUERIES = {"overview": 27, "portal_missed": 20, "customer": 33, "customer_month": 33}
# A month of delivery counters, with one endpoint in 100 failing.
_STATEMENTS = (
    """INSERT INTO webhooks_app_statistic
    (endpoint_id, at, event_type, outcome, error, http_status, latency, count)
    SELECT endpoint_id, date_trunc('minute', created_at), event_type, 'delivered', '', 200,
    endpoint_id % 9, count(*) FROM webhooks_app_attempt GROUP BY 1, 2, 3""",
    """UPDATE webhooks_app_endpointstate SET consecutive_failures = 7, first_failure_at = now(),
    last_error = 'status_5xx', last_failure_at = now() WHERE endpoint_id % 100 = 0""",
    """UPDATE webhooks_app_attempt SET status = 'failed', error = 'status_5xx', http_status = 500
    WHERE endpoint_id % 100 = 0 AND created_at > now() - interval '1 day'""",
    """UPDATE webhooks_app_delivery SET state = 'exhausted', last_error = 'status_5xx',
    first_delivered_at = NULL WHERE endpoint_id % 100 = 0 AND created_at > now() - interval '1 day'""",
    """UPDATE webhooks_app_statistic SET outcome = 'failed', error = 'status_5xx', http_status = 500
    WHERE endpoint_id % 100 = 0 AND at > now() - interval '1 day'""",
    "VACUUM ANALYZE",
)


def page_latency(run: Run) -> Iterator[Result]:
    """Measure the latency and query count of the pages, and the polls of those that update themselves."""
    attempts, endpoints, times = run.size(10_000_000, 50_000), run.size(5_000, 500), run.size(50, 10)
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        ids = filling.add_endpoints([(TENANT, url)] * endpoints)
        old_rows.fill(TENANT, ids, attempts, days=(29, 0))
        with connection.cursor() as cursor:
            for statement in _STATEMENTS:
                cursor.execute(statement)
        prune()
        run.pause()
        metrics: dict[str, Any] = {"attempts": attempts, "webhooks": endpoints}
        pages = _pages(next(pk for pk in ids if pk % 100 == 0)) | _list_customer_pages()
        for name, page in pages.items():
            metrics |= {f"{name}_{key}": value for key, value in _measure(run, page, times).items()}
    targets = [at_most(f"{name}_p95_ms", MAX_MILLISECONDS.get(name, 150)) for name in pages]
    targets += [at_most(f"{name}_queries", MAX_QUERIES.get(name, 17)) for name in pages]
    targets += [at_most(name, 0.25) for name in metrics if name.endswith("_poll_share")]
    yield Result("pages", metrics, tuple(targets))


def overview_with_failures(run: Run) -> Iterator[Result]:
    """Measure the admin overview when every endpoint has failed deliveries from the whole month."""
    failed = run.size(1_000_000, 50_000)
    endpoints = run.size(10_000, 500)
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        ids = filling.add_endpoints([(TENANT, url)] * endpoints)
        old_rows.fill(TENANT, ids, failed, days=(29, 0), state="exhausted", attempts=False)
        metrics = _measure(run, reverse("admin:app_list", args=["webhooks_app"]), run.size(50, 10))
    yield Result("overview", {"failed": failed, "webhooks": endpoints, **metrics}, ())


def _pages(failing: int) -> dict[str, str]:
    last = Delivery.objects.filter(endpoint_id=failing).order_by("-pk")[0]
    webhook = reverse("admin:webhooks_app_endpoint_change", args=[failing])
    public_id = last.endpoint.public_id
    # No worker runs, so the job and the delivery stay unfinished, and their pages poll.
    job = Job.objects.create(
        public_id=filling.new_id("job"),
        kind="recover",
        endpoint_id=failing,
        tenant_id=TENANT,
        environment="live",
        total=100,
        created_at=timezone.now(),
    )
    pending = Delivery.objects.filter(endpoint_id=failing - 1).order_by("-event_id")[0]
    Delivery.objects.filter(pk=pending.pk).update(state="pending", due_at=timezone.now(), finished_at=None)
    return {
        "overview": reverse("admin:app_list", args=["webhooks_app"]),
        "webhooks": reverse("admin:webhooks_app_endpoint_changelist"),
        "webhook": webhook,
        "webhook_month": f"{webhook}?period=30d",
        "webhook_settings": f"{webhook}?tab=settings",
        "delivery": reverse("admin:webhooks_app_delivery_change", args=[last.pk]),
        "portal_webhooks": reverse("webhooks_portal:webhooks"),
        "portal_webhook": reverse("webhooks_portal:webhook", args=[public_id]),
        "portal_month": f"{reverse('webhooks_portal:webhook', args=[public_id])}?period=30d",
        "portal_deliveries": reverse("webhooks_portal:deliveries"),
        "portal_failed": f"{reverse('webhooks_portal:deliveries')}?state=failed",
        "portal_delivery": reverse("webhooks_portal:delivery", args=[last.public_id]),
        "portal_recover": reverse("webhooks_portal:recover", args=[public_id]),
        "portal_missed": reverse("webhooks_portal:missed", args=[public_id]),
        "portal_settings": reverse("webhooks_portal:settings", args=[public_id]),
        "portal_replay": reverse("webhooks_portal:replay", args=[public_id]),
        "portal_secret": reverse("webhooks_portal:secret", args=[public_id]),
        "portal_pending": reverse("webhooks_portal:delivery", args=[pending.public_id]),
        "portal_recovery": reverse("webhooks_portal:recovery", args=[job.public_id]),
        "portal_tested": reverse(
            "webhooks_portal:tested", args=[Attempt.objects.get(delivery=last).public_id]
        ),
        **{f"portal_{name}": reverse(f"webhooks_portal:{name}") for name in ("add", "events", "security")},
        "job": reverse("admin:webhooks_app_job_change", args=[job.pk]),
    }


def _list_customer_pages() -> dict[str, str]:
    """Return the support staff's pages, if the revision has them.

    Measure them last, so that two revisions take their turns on the same pages.
    """
    try:
        page = f"{reverse('admin:webhooks_app_endpoint_customer')}?tenant={TENANT}"
    except NoReverseMatch:
        return {}
    return {"customer": page, "customer_month": f"{page}&since=30d"}


def _measure(run: Run, page: str, times: int) -> dict[str, float]:
    """Return a page's latency and query count, which includes two queries for the session and the user.

    For a page that updates itself, `poll_share` is the median time of a poll divided by that of the page.
    """
    client = Client(headers={"host": "localhost"})
    is_staff = page.startswith("/admin/")
    values = {"is_superuser": is_staff, "is_staff": is_staff}
    name = "staff" if is_staff else CUSTOMER
    client.force_login(User.objects.get_or_create(username=name, defaults=values)[0])
    cache.clear()  # The rate limits count the requests for all pages together.
    client.get(page)
    queries: list[str] = []
    with connection.execute_wrapper(lambda execute, sql, *args: queries.append(sql) or execute(sql, *args)):
        response = client.get(page)
    if response.status_code != 200:
        raise RuntimeError(f"{page}: {response.status_code}")
    token = re.search(r'id="wh-live"[^>]* data-token="([^"]+)"', response.content.decode())
    poll_headers = {"Webhooks-Poll": token[1]} if token else {}
    durations = []
    poll_durations = []
    for number in range(times):
        if number % REQUESTS_PER_TURN == 0:
            run.pause()
        durations.append(_time_request(client, page, {}, 200))
        if poll_headers:
            poll_durations.append(_time_request(client, page, poll_headers, 204))
    metrics = {f"p{rank}_ms": round(percentile(sorted(durations), rank) * 1000, 1) for rank in (50, 95)}
    if poll_durations:
        metrics["poll_share"] = round(median(poll_durations) / median(durations), 2)
    return {**metrics, "queries": len(queries)}


def _time_request(client: Client, page: str, headers: dict[str, str], status: int) -> float:
    started = time.perf_counter()
    response = client.get(page, headers=headers)
    duration = time.perf_counter() - started
    if response.status_code != status:
        raise RuntimeError(f"{page}: {response.status_code}")
    return duration
