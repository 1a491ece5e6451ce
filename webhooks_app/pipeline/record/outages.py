"""Recognize an outage of the sender's network in the endpoints' state rows.

`core.monitoring.network` has the rule. `ops.outages` records the period of an outage, and afterward removes
it from the endpoints' failures.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from django.db.models import Exists, F, Max, Min, OuterRef, Q, QuerySet
from django.db.models.functions import Coalesce

from ...core.monitoring.network import (
    MAX_GRADUAL_SPREAD,
    MAX_ONSET_SPREAD,
    MIN_CUSTOMERS,
    NO_RESPONSE_ERRORS,
    RESPONSE_ERRORS,
    OutagePeriod,
    is_widespread,
)
from ...core.pull import PULL
from ...db.marks import read_marks
from ...db.sending_pause import find_pause_start
from ...models import AuditEntry, Endpoint, EndpointState, PipelineLock

# The marks of the latest outage's period.
SINCE_MARK: Final = "network:since"
UNTIL_MARK: Final = "network:until"
# The latest response that has been observed. A state row forgets an error response at the next failure.
RESPONSE_MARK: Final = "network:responded"
# When the proxy last prevented a request. No attempt or failure is recorded in that case.
PROXY_MARK: Final = "network:proxy"
# The value of this row is ONGOING during an outage. After it, the value is the lowest ID of an endpoint whose
# failures may still include the period, and finally SETTLED.
PROGRESS_LOCK: Final = "network"
ONGOING: Final = -1
SETTLED: Final = 0

PROXY_ERROR: Final = "proxy unavailable"
# This limits the lookups in the audit log. RESPONSE_MARK covers the older successes.
_MAX_READ_SUCCESSES: Final = 20


@dataclass(frozen=True, slots=True)
class Outage:
    """The evidence that the network is down. `errors` counts the previously working endpoints by error."""

    since: datetime
    # This is before `since` if a gradual start is suspected. Those hosts may have failed on their own.
    first_stopped_at: datetime
    responded_at: datetime
    customer_count: int
    errors: Counter[str]


def select_customer_endpoints() -> QuerySet[Endpoint]:
    """Return the endpoints of tenants and partners to which workers send requests."""
    return Endpoint.objects.exclude(tenant_id=None, partner_id=None).exclude(kind=PULL)


def select_witnesses() -> QuerySet[Endpoint]:
    """Return the customers' endpoints that can show an outage, because they are in use and have worked."""
    rows = select_customer_endpoints().exclude(state__last_success_at=None, state__tested_at=None)
    return rows.filter(state__enabled=True, deleted_at=None, environment=Endpoint.Environment.LIVE)


def count_customers(endpoints: QuerySet[Endpoint]) -> int:
    """Return the number of the endpoints' owners."""
    return endpoints.order_by().values("tenant_id", "partner_id").distinct().count()


def find_last_response() -> datetime | None:
    """Return when a customer's host last responded to a worker, with any status.

    Tests and resends use a web process's network. The first test stands in if no worker ever had a response.
    """
    resends = _select_entries("delivery.resent").filter(
        created_at__gte=OuterRef("state__last_success_at"), details__error=""
    )
    endpoints = select_customer_endpoints()
    latest = endpoints.filter(state__last_success_at__isnull=False).order_by("-state__last_success_at")
    rows = latest.values_list("state__last_success_at", Exists(resends))[:_MAX_READ_SUCCESSES]
    successes = [succeeded_at for succeeded_at, is_resend in rows if not is_resend]
    times: dict[str, datetime | None] = endpoints.aggregate(
        test=Min("state__tested_at"),
        error=Max("state__last_failure_at", filter=Q(state__last_error__in=RESPONSE_ERRORS)),
    )
    responses = [*successes, times["error"], *read_marks(RESPONSE_MARK).values()]
    return max(filter(None, responses), default=times["test"])


def find_outage() -> Outage | None:
    """Return the evidence if the network is down now, however briefly."""
    responded_at = find_last_response()
    if responded_at is None:
        return None
    recent, gradual = _list_silent(responded_at)
    customers = set()
    hosts = set()
    starts = []
    errors: Counter[str] = Counter()
    for endpoint in gradual or recent:
        customers.add((endpoint.tenant_id, endpoint.partner_id))
        hosts.add(urlsplit(endpoint.url).netloc.rpartition("@")[2].lower())
        starts.append(endpoint.stopped_at)
        has_failed = endpoint.failed_at is not None and endpoint.failed_at > responded_at
        errors[endpoint.error if has_failed else PROXY_ERROR] += 1
    if not recent or min(len(customers), len(hosts)) < MIN_CUSTOMERS:
        return None
    since = min(endpoint.stopped_at for endpoint in recent)
    return Outage(since, min(starts), responded_at, len(customers), errors)


class _SilentEndpoint(NamedTuple):
    tenant_id: str | None
    partner_id: str | None
    url: str
    error: str
    failed_at: datetime | None
    worked_at: datetime
    stopped_at: datetime


def _list_silent(responded_at: datetime) -> tuple[list[_SilentEndpoint], list[_SilentEndpoint]]:
    """Return the endpoints that worked until the network failed, and have been tried in vain since.

    The second list adds those of a gradual start. It is empty if they are too few to count.
    """
    onset = responded_at - MAX_ONSET_SPREAD
    has_stopped = Q(stopped_at__gt=onset)
    recent = _read_silent(responded_at, has_stopped)
    if not any(endpoint.worked_at > onset for endpoint in recent):
        return recent, []
    # A host that responded last has stopped too. If its response ended an outage, the network returned only
    # briefly, and the endpoints that failed in that outage may have had no chance to respond.
    period = load_period()
    if period and period.until >= onset:
        has_stopped |= Q(state__failing_from__gte=period.since)
        recent = _read_silent(responded_at, has_stopped)
    has_stopped_earlier = Q(stopped_at__gt=responded_at - MAX_GRADUAL_SPREAD) & ~has_stopped
    gradual = recent + _read_silent(responded_at, has_stopped_earlier)
    stopped_count = len({(endpoint.tenant_id, endpoint.partner_id) for endpoint in gradual})
    return recent, gradual if is_widespread(stopped_count, count_customers(select_witnesses())) else []


def _read_silent(responded_at: datetime, has_stopped: Q) -> list[_SilentEndpoint]:
    is_silent = Q(state__last_error__in=NO_RESPONSE_ERRORS, state__last_failure_at__gt=responded_at)
    if has_proxy_failed_since(responded_at):
        is_silent |= Q(state__blocked_at__isnull=False)
    rows = select_witnesses().annotate(
        error=F("state__last_error"),
        failed_at=F("state__last_failure_at"),
        worked_at=Coalesce("state__last_success_at", "state__tested_at"),
        stopped_at=Coalesce("state__first_failure_at", "state__blocked_at"),
    )
    # Enabling a dead endpoint resets its failures, so it would seem to have just stopped. If a person has
    # disabled it too, that entry has the reason.
    enablings = (_select_entries("webhook.enabled") | _select_entries("webhook.disabled")).filter(
        created_at__gt=OuterRef("worked_at"), details__disabled_reason=EndpointState.DisabledReason.FAILING
    )
    rows = rows.filter(is_silent, has_stopped, ~Exists(enablings))
    return [_SilentEndpoint(*row) for row in rows.values_list(*_SilentEndpoint._fields)]


def _select_entries(action: str) -> QuerySet[AuditEntry]:
    return AuditEntry.objects.filter(target_type="webhook", target_id=OuterRef("public_id"), action=action)


def has_proxy_failed_since(since: datetime) -> bool:
    """Return whether the proxy has prevented a request after this time."""
    return read_marks(PROXY_MARK).get(PROXY_MARK, since) > since


def load_period() -> OutagePeriod | None:
    """Return the period of the latest recorded outage."""
    marks = read_marks(SINCE_MARK, UNTIL_MARK)
    return OutagePeriod(marks[SINCE_MARK], marks[UNTIL_MARK]) if marks else None


def is_unsettled() -> bool:
    """Return whether a recorded outage lasts, or has not been removed from all endpoints' failures yet."""
    return PipelineLock.objects.filter(name=PROGRESS_LOCK).exclude(value=SETTLED).exists()


def are_failures_excused() -> bool:
    """Return whether an outage or a pause postpones everything that blames receivers for failures."""
    return is_unsettled() or find_pause_start() is not None or find_outage() is not None
