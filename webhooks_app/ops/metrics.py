"""Metrics for Prometheus, read from the tables when it asks: whichever process answers, they are the same.

Needs the package prometheus-client. No label says whose webhook, event or tenant something is about.
"""

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

from django.db import Error
from django.db.models import Case, Count, QuerySet, Value, When
from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from ..conf import current
from ..core.histogram import longest
from ..core.states import DELIVERED, ERRORS, PENDING
from ..db.locks import TICK
from ..db.transactions import db_now
from ..models import Delivery, Endpoint, EndpointState, Job, OutboxEntry, PipelineLock, Statistic
from ..pipeline.fan_out.entries import waiting_since
from ..pipeline.totals import ATTEMPTS, DEAD, DISABLES, DURATIONS, FINAL_STATES, Totals, totals
from .backlog import longest_due

# Whatever waits is counted up to here: how long it waits says more.
MAX_COUNTED = 10_000
# So many webhooks are asked for what is due there.
MAX_ASKED = 100
# So many failures in a row, and a webhook counts as failing.
FAILING = 10
# The upper ends of the histogram, as steps of `core.histogram`: from 9 ms to 39 s, each twice the last.
BUCKETS = range(6, 31, 2)


def exposition(accept: str) -> tuple[bytes, str]:
    """Return the metrics as text, and its media type; `accept` is what the request says of them."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(Tables())
    encode, media_type = choose_encoder(accept)
    return encode(registry), media_type


class Tables(Collector):
    """What the tables tell; a dozen queries, each of which reads a bounded part of them."""

    def collect(self) -> Iterator[Metric]:
        """Yield every metric."""
        alias = current().DATABASE
        now = db_now(alias)
        yield from _since_the_beginning(totals(alias))
        yield from _deliveries(alias, now)
        yield from _outboxes()
        yield _endpoints(alias)
        yield from _workers(alias, now)


def _since_the_beginning(found: Totals) -> Iterator[Metric]:
    attempts = CounterMetricFamily(
        "webhook_attempts", "Requests to webhooks, by what became of them.", labels=["result"]
    )
    for error in _labels(found, ATTEMPTS, {"", *ERRORS}):
        attempts.add_metric([error or "succeeded"], found[ATTEMPTS, error])
    yield attempts
    # This counter has no labels, because deployed alert rules add it to a series without labels.
    yield CounterMetricFamily("webhook_dead", "Deliveries that failed permanently.", found[DEAD, ""])
    finished = CounterMetricFamily(
        "webhook_deliveries_finished", "Finished deliveries, by final state.", labels=["state"]
    )
    finished.add_metric([DELIVERED.value], found[ATTEMPTS, ""])
    for state in Statistic.STATE_COLUMNS:
        finished.add_metric([state], found[FINAL_STATES, state])
    yield finished
    disabled = CounterMetricFamily(
        "webhook_disabled", "Times that a webhook was disabled.", labels=["reason"]
    )
    for reason in _labels(found, DISABLES, EndpointState.DisabledReason.values):
        disabled.add_metric([reason], found[DISABLES, reason])
    yield disabled
    steps = {int(label): found[DURATIONS, label] for label in _labels(found, DURATIONS)}
    buckets = [
        (str(longest(end) / 1000), float(sum(count for step, count in steps.items() if step <= end)))
        for end in BUCKETS
    ]
    # Without a sum, and so without a count: the tables keep the step of each time, not the time.
    yield HistogramMetricFamily(
        "webhook_attempt_duration_seconds",
        "How long requests to webhooks took.",
        [*buckets, ("+Inf", float(sum(steps.values())))],
        sum_value=None,
    )


def _labels(found: Totals, name: str, known: Iterable[str] = ()) -> list[str]:
    """Return the labels of a total, those included that nothing has had yet.

    Of a series that begins with 1, Prometheus would see no increase.
    """
    return sorted({*known, *(label for each, label in found if each == name)})


def _deliveries(alias: str, now: datetime) -> Iterator[Metric]:
    waiting = Delivery.objects.using(alias).filter(state=PENDING)
    yield GaugeMetricFamily(
        "webhook_deliveries_open",
        f"Deliveries that have not ended, retries that wait for their time included; {MAX_COUNTED} at most.",
        _count(waiting.order_by("endpoint_id", "priority", "due_at", "id")),
    )
    due = longest_due(alias, now, among=MAX_ASKED)
    yield GaugeMetricFamily(
        "webhook_deliveries_due_age_seconds",
        "How long the delivery that is due for longest has waited; 0 when none is. Pauses do not count.",
        _age(due and due[0], now),
    )


def _outboxes() -> Iterator[Metric]:
    waiting = GaugeMetricFamily(
        "webhook_outbox_undispatched",
        f"Events that wait for their fan-out; {MAX_COUNTED} at most.",
        labels=["database"],
    )
    age = GaugeMetricFamily(
        "webhook_outbox_undispatched_age_seconds",
        "How long the oldest of them has waited; 0 when none does.",
        labels=["database"],
    )
    aside = GaugeMetricFamily(
        "webhook_outbox_set_aside",
        "Events that were set aside because their fan-out failed again and again.",
        labels=["database"],
    )
    for alias in current().OUTBOX_DATABASES:
        entries = OutboxEntry.objects.using(alias).filter(dispatched_at=None)
        try:
            waiting.add_metric([alias], _count(entries.filter(set_aside_at=None).order_by("tenant_id", "id")))
            age.add_metric([alias], _age(waiting_since(alias), db_now(alias)))
            aside.add_metric([alias], _count(entries.filter(set_aside_at__isnull=False).order_by("id")))
        except Error:
            # Another database that does not answer hides nothing of this one.
            if alias == current().DATABASE:
                raise
    yield from (waiting, age, aside)


def _endpoints(alias: str) -> Metric:
    """Return how many webhooks there are in each state; the first that fits."""
    state = Case(
        When(state__enabled=False, then=Value("off")),
        When(state__paused_at__isnull=False, then=Value("paused")),
        When(state__consecutive_failures__gte=FAILING, then=Value("failing")),
        default=Value("working"),
    )
    rows = Endpoint.objects.using(alias).filter(deleted_at=None).order_by()
    counts = dict(rows.values_list(state).annotate(Count("pk")))
    found = GaugeMetricFamily(
        "webhook_endpoints",
        f"Webhooks by state; failing are those with {FAILING} failures in a row or more.",
        labels=["state"],
    )
    for name in ("working", "failing", "paused", "off"):
        found.add_metric([name], counts.get(name, 0))
    return found


def _workers(alias: str, now: datetime) -> Iterator[Metric]:
    seen = PipelineLock.objects.using(alias).filter(name=TICK).values_list("value", flat=True).first()
    if seen:
        yield GaugeMetricFamily(
            "webhook_tick_age_seconds",
            "Seconds since a worker last looked after everything, as one does every five.",
            _age(datetime.fromtimestamp(seen, UTC), now),
        )
    jobs = Job.objects.using(alias).filter(state__in=[Job.State.QUEUED, Job.State.RUNNING])
    yield GaugeMetricFamily(
        "webhook_jobs_open", "Jobs that have not ended, such as recoveries.", jobs.count()
    )


def _count(rows: QuerySet[Any]) -> int:
    """Count rows up to a bound, in the order of their index: no plan reads others for it."""
    return rows[:MAX_COUNTED].count()


def _age(moment: datetime | None, now: datetime) -> float:
    return 0.0 if moment is None else max(timedelta(0), now - moment).total_seconds()
