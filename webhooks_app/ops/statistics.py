"""What became of attempts over time, from the counts that are written with them."""

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

from django.db.models import QuerySet
from django.db.models.functions import Trunc

from ..core.histogram import percentile
from ..models import Endpoint, Statistic
from ..models.statistic import statistic_sums
from .sample import Latency

# By what the figures may be told apart, and the column of each; a tenant is that of the endpoint.
DIMENSIONS: Final = {
    "webhook": "endpoint_id",
    "tenant": "endpoint_id",
    "event_type": "event_type",
    "http_status": "http_status",
    "error": "error",
}
SPANS: Final = ("minute", "hour", "day")
# An answer that nobody reads holds a thread: it has to fit into the buffers of a connection.
MAX_FIGURES: Final = 1_000
# Several rows make one figure: one for each outcome and response time.
MAX_ROWS: Final = 20 * MAX_FIGURES


class TooMuch(Exception):
    """More figures than anybody could look at: choose less time, or fewer dimensions."""


@dataclass(slots=True)
class Figures:
    """Attempts of one span and one value of each dimension that was asked for; None for the others."""

    at: datetime | None
    webhook_id: str | None = None
    tenant_id: str | None = None
    event_type: str | None = None
    http_status: int | None = None
    error: str | None = None
    # "failed" includes deliveries that failed without a request, but not cancelled ones.
    outcomes: Counter[str] = field(default_factory=Counter)
    times: Counter[int] = field(default_factory=Counter)
    # Deliveries that finished unsuccessfully, by state.
    final_states: Counter[str] = field(default_factory=Counter)
    failed_without_request: int = 0

    @property
    def attempts(self) -> int:
        """The number of requests."""
        return self.outcomes.total() - self.failed_without_request

    @property
    def latency(self) -> Latency:
        """Percentiles of the response times."""
        return Latency(*(percentile(self.times, share) for share in (0.5, 0.95, 0.99)))


def statistics(
    rows: QuerySet[Statistic], *, span: str | None = None, by: Collection[str] = (), bounded: bool = False
) -> list[Figures]:
    """Return the figures of counted attempts, oldest first.

    Args:
        rows: the counts of the time and the endpoints in question.
        span: one of SPANS, into which the time is divided; None: it is not.
        by: names of DIMENSIONS.
        bounded: for callers who choose rows and dimensions as they like.

    Raises:
        TooMuch: there would be too many.
    """
    columns = sorted({DIMENSIONS[name] for name in by})
    if span is not None:
        rows = rows.annotate(start=Trunc("at", span, tzinfo=UTC))
        columns.insert(0, "start")
    counted = rows.order_by().values(*columns, "outcome", "latency").annotate(**statistic_sums())
    found = list(counted[: MAX_ROWS + 1] if bounded else counted)
    if bounded and len(found) > MAX_ROWS:
        raise TooMuch
    figures = _grouped(found, by, _owners(rows.db, found) if {"webhook", "tenant"} & set(by) else {})
    if bounded and len(figures) > MAX_FIGURES:
        raise TooMuch
    return figures


def total(found: Iterable[Figures]) -> Figures:
    """Add figures up."""
    figures = Figures(None)
    for each in found:
        figures.outcomes.update(each.outcomes)
        figures.times.update(each.times)
        figures.final_states.update(each.final_states)
        figures.failed_without_request += each.failed_without_request
    return figures


def _owners(alias: str, found: Iterable[dict[str, Any]]) -> dict[int, tuple[str, str | None]]:
    keys = {row["endpoint_id"] for row in found}
    rows = Endpoint.objects.using(alias).filter(pk__in=keys).values_list("pk", "public_id", "tenant_id")
    return {pk: (public_id, tenant_id) for pk, public_id, tenant_id in rows}


def _grouped(
    found: Iterable[dict[str, Any]], by: Collection[str], owners: dict[int, tuple[str, str | None]]
) -> list[Figures]:
    groups: dict[tuple[Any, ...], Figures] = {}
    for row in found:
        webhook_id, tenant_id = owners.get(row.get("endpoint_id", 0), (None, None))
        place = (
            row.get("start"),
            webhook_id if "webhook" in by else None,
            tenant_id if "tenant" in by else None,
            row.get("event_type"),
            row.get("http_status") or None,
            row.get("error") or None,
        )
        figures = groups.setdefault(place, Figures(*place))
        figures.outcomes[row["outcome"]] += row["total"]
        if row["latency"] == Statistic.NO_REQUEST:
            figures.failed_without_request += row["total"]
        else:
            figures.times[row["latency"]] += row["total"]
        if row["outcome"] == Statistic.Outcome.FAILED:
            figures.final_states.update({state: row[f"total_{state}"] for state in Statistic.STATE_COLUMNS})
    return sorted(groups.values(), key=lambda each: (str(each.at), -each.attempts))
