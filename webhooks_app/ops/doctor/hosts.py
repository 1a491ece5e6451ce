"""The doctor check for a host that many tenants share. Its findings are only for operators."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from typing import Final

from django.db.models import Q

from ...core.monitoring.overloaded_hosts import (
    ACTIVITY_PERIOD,
    FAILURE_PERIOD,
    MIN_AFFECTED_TENANTS,
    OVERLOAD_ERRORS,
    is_overloaded,
)
from ...db import transactions
from ...models import Endpoint
from ...pipeline.scheduling.limits import get_host
from .finding import Finding, warning

SUBJECT: Final = "shared hosts"
MAX_LISTED_HOSTS: Final = 5
_FIX: Final = (
    "Its server may be down or overloaded, or your NAT gateway may be out of ports. For an overloaded "
    'server, set or lower its rate in RATE_LIMITS_BY_HOST. See "Many tenants at one host" in '
    "the manual."
)


def build_timeout_filter(now: datetime) -> Q:
    """Return a filter for the endpoints that have recently timed out, even if they have succeeded since."""
    return Q(state__last_error__in=OVERLOAD_ERRORS, state__last_failure_at__gte=now - FAILURE_PERIOD)


def check_shared_hosts() -> Iterator[Finding]:
    """Warn about each host at which the requests of many tenants have recently timed out."""
    now = transactions.db_now()
    affected = _count_tenants_by_host(build_timeout_filter(now))
    candidates = [host for host, count in affected.items() if count >= MIN_AFFECTED_TENANTS]
    if not candidates:
        return
    since = now - ACTIVITY_PERIOD
    was_active = Q(state__last_success_at__gte=since) | Q(state__last_failure_at__gte=since)
    active = _count_tenants_by_host(was_active)
    overloaded = [host for host in candidates if is_overloaded(affected[host], active.get(host, 0))]
    for host in sorted(overloaded, key=lambda host: (-affected[host], host))[:MAX_LISTED_HOSTS]:
        message = (
            f"requests to {host} timed out or could not connect for {affected[host]:,} tenants "
            "in the last hour"
        )
        yield warning(SUBJECT, message, _FIX)


def _count_tenants_by_host(condition: Q) -> dict[str, int]:
    endpoints = Endpoint.objects.filter(condition, deleted_at=None, tenant_id__isnull=False)
    tenants: defaultdict[str, set[str | None]] = defaultdict(set)
    for url, tenant_id in endpoints.values_list("url", "tenant_id"):
        tenants[get_host(url)].add(tenant_id)
    return {host: len(tenant_ids) for host, tenant_ids in tenants.items() if host}
