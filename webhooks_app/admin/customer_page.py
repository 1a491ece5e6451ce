"""A customer's page for support staff: one tenant's endpoints, missed events, activity and changes.

Rows are read through the site's ModelAdmins, so the page shows only what their lists would show the user.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Final

from django.db.models import Case, Model, Q, QuerySet, When
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.http import urlencode
from django.utils.timezone import localtime

from .. import conf
from ..actions.deliveries.missed import MissedEvent, list_missed_events
from ..core.text.readable import make_readable
from ..db import transactions
from ..db.tenancy import load_tenant_names
from ..exceptions import ActionError
from ..models import AuditEntry, Endpoint, Tenant
from ..models.endpoint import FAILING
from ..ops.activity import count_activity
from ..ops.holds import DISABLED
from ..ops.statistics import sum_metrics
from ..ops.undelivered.account import Account
from ..ops.undelivered.counts import build_missed_filter, list_newest_failed
from ..pages import texts
from ..pages.charts import build_chart
from ..pages.recovery import MissedRow, build_missed_rows, find_history_start
from ..pages.webhook import OUTCOMES, build_endpoint_rows, get_success_rate, total_undelivered
from .audit import attach_staff_names, describe_action, describe_actor
from .base import WebhooksAdmin, may_read_events, staff_actor
from .pages import render
from .setup import find_worker_problem
from .suspensions import find_suspension_link
from .tenants import TenantAdmin
from .time_range import RangeForm

# The keys are values of `since`.
PRESETS: Final = {"24h": "24 hours", "7d": "7 days", "30d": "30 days"}
DEFAULT_PRESET: Final = "7d"
# A range without a start is this long.
DEFAULT_LENGTH: Final = timedelta(days=7)
MAX_ENDPOINTS: Final = 25
# Missed events are listed for this many endpoints, because each list needs its own queries.
MAX_MISSED_LISTS: Final = 5
MAX_LISTED_ROWS: Final = 10
# Audit entries have no index on their time, so only this many of a tenant's newest entries are read.
MAX_SCANNED_CHANGES: Final = 5_000
MAX_AXIS_LABELS: Final = 4

TimeRange = tuple[datetime, datetime]


@dataclass(frozen=True, slots=True)
class MissedList:
    """An endpoint's newest missed events in the time range. `query` selects that range on other pages."""

    account: Account
    query: str
    includes_dismissed: bool
    rows: Sequence[MissedRow] = ()
    has_more: bool = True
    error: str = ""

    @property
    def is_recoverable(self) -> bool:
        """Whether a recovery of the range may have anything to send."""
        return DISABLED not in self.account.holds and (
            self.includes_dismissed or self.account.recoverable > 0
        )


def render_customer_page(model_admin: WebhooksAdmin, request: HttpRequest, tenant_id: str) -> HttpResponse:
    """Show a tenant. The caller must check the permission to view endpoints."""
    if "\x00" in tenant_id:
        raise Http404("There is no such customer.")
    now = transactions.db_now()
    with_deleted = model_admin.get_queryset(request).filter(tenant_id=tenant_id)
    endpoints = with_deleted.filter(deleted_at=None)
    endpoint_count = endpoints.count()
    rows = build_endpoint_rows(_choose_endpoints(endpoints, endpoint_count, now), now)
    accounts = [row.summary.account for row in rows]
    tenant = _select_visible(model_admin, request, Tenant).filter(pk=tenant_id).first()
    name = load_tenant_names([tenant_id]).get(tenant_id) if rows or tenant else None
    form = RangeForm(request.GET, default_since=DEFAULT_PRESET)
    context: dict[str, Any] = {
        "title": make_readable(str(name or tenant_id)),
        "tenant_id": tenant_id,
        "tenant": tenant,
        "is_known": bool(rows or tenant) or with_deleted.exists(),
        "removed_at": tenant.removed_at if tenant and not rows else None,
        "may_add_tenant": tenant is None and _may_add_tenant(model_admin, request),
        "suspension": _find_suspension_link(model_admin, request, tenant or Tenant(pk=tenant_id)),
        "now": now,
        "rows": rows,
        "endpoint_count": endpoint_count,
        "is_suspended": any(account.is_suspended for account in accounts),
        "is_test_only": {account.endpoint.environment for account in accounts} == {"test"},
        "missed": sum(account.missed for account in accounts),
        "has_more_missed": any(account.has_more_missed for account in accounts),
        "worker_problem": find_worker_problem(),
        "form": form,
        "presets": PRESETS,
        "preset": "" if request.GET.get("until") else request.GET.get("since") or DEFAULT_PRESET,
    }
    if rows and form.is_valid():
        until = form.cleaned_data["until"]
        since = form.cleaned_data["since"] or until - DEFAULT_LENGTH
        time_range = (since, until or max(now, since + timedelta(seconds=1)))
        entries = _select_visible(model_admin, request, AuditEntry).filter(tenant_id=tenant_id)
        context |= {
            **_describe_activity(accounts, time_range, now),
            "range_query": _build_range_query(since, until),
            "missed_lists": _list_missed(request, accounts, since, until),
            "changes": _list_changes(entries, time_range, accounts),
        }
    return render(model_admin, request, "customer", None, **context)


def _select_visible(model_admin: WebhooksAdmin, request: HttpRequest, model: type[Model]) -> QuerySet[Any]:
    """Return the rows of another model that the user can view on this site."""
    site = model_admin.admin_site
    if site.is_registered(model) and (other := site.get_model_admin(model)).has_view_permission(request):
        return other.get_queryset(request)
    return model._default_manager.none()


def _may_add_tenant(model_admin: WebhooksAdmin, request: HttpRequest) -> bool:
    """Return whether the user can add a Tenant row, and would see an existing one."""
    if not model_admin.admin_site.is_registered(Tenant):
        return False
    tenant_admin = model_admin.admin_site.get_model_admin(Tenant)
    return tenant_admin.has_view_permission(request) and tenant_admin.has_add_permission(request)


def _find_suspension_link(
    model_admin: WebhooksAdmin, request: HttpRequest, tenant: Tenant
) -> dict[str, str] | None:
    site = model_admin.admin_site
    tenant_admin = site.get_model_admin(Tenant) if site.is_registered(Tenant) else None
    return (
        find_suspension_link(tenant_admin, request, tenant) if isinstance(tenant_admin, TenantAdmin) else None
    )


def _choose_endpoints(endpoints: QuerySet[Endpoint], count: int, now: datetime) -> list[Endpoint]:
    """Return the endpoints to show. Those with a problem come first, so that the limit cannot hide them."""
    problems = [FAILING | DISABLED.condition]
    if count > MAX_ENDPOINTS:  # This filter reads all endpoints.
        cutoff = now - timedelta(days=conf.current().RETENTION_DAYS)
        problems.insert(0, build_missed_filter(cutoff))
    rank = Case(*(When(problem, then=index) for index, problem in enumerate(problems)), default=len(problems))
    return list(endpoints.order_by(rank, "-pk")[:MAX_ENDPOINTS])


def _build_range_query(since: datetime, until: datetime | None) -> str:
    """Return a query string with local times, which date pickers can show."""
    times = {"since": since, "until": until}
    return urlencode({name: _format_local(at) for name, at in times.items() if at})


def _format_local(at: datetime) -> str:
    local = localtime(at).replace(microsecond=0)
    is_ambiguous = local.replace(fold=0).utcoffset() != local.replace(fold=1).utcoffset()
    return (local if is_ambiguous else local.replace(tzinfo=None)).isoformat()


def _describe_activity(accounts: Sequence[Account], time_range: TimeRange, now: datetime) -> dict[str, Any]:
    endpoint_ids = [account.endpoint.pk for account in accounts]
    intervals = count_activity(endpoint_ids, time_range, now)
    starts = [localtime(interval.at) for interval in intervals]
    columns = []
    for start, interval in zip(starts, intervals, strict=True):
        delivered, retried, failed = (interval.outcomes[outcome] for outcome in OUTCOMES)
        columns.append((f"From {texts.format_date(start, 'j M H:i')}", delivered, retried, failed))
    # The axis spaces its labels evenly.
    duration = time_range[1] - starts[0]
    if len(starts) > 1:
        duration = (starts[1] - starts[0]) * len(starts)
    template = "j M" if duration > timedelta(days=MAX_AXIS_LABELS) else "D H:i"
    ticks = [starts[0] + duration * index / MAX_AXIS_LABELS for index in range(MAX_AXIS_LABELS)]
    totals = sum_metrics(intervals)
    return {
        **{outcome.value: totals.outcomes[outcome] for outcome in OUTCOMES},
        "share": get_success_rate(totals),
        "undelivered_now": total_undelivered(accounts),
        "chart": replace(
            build_chart(columns), labels=[*(texts.format_date(tick, template) for tick in ticks), ""]
        ),
    }


def _list_missed(
    request: HttpRequest, accounts: Sequence[Account], since: datetime, until: datetime | None
) -> list[MissedList]:
    """Return a list for each endpoint that may have missed events in the range."""
    lists: list[MissedList] = []
    for account in accounts:
        dismissed_at = account.endpoint.state.dismissed_at
        includes_dismissed = dismissed_at is not None and dismissed_at >= since
        starts = [account.missed_since, find_history_start(account.endpoint) if includes_dismissed else None]
        first_at = min(filter(None, starts), default=None)
        start = max(since, first_at) if first_at else None
        if start is None or (until and until <= start):
            continue
        missed = MissedList(account, _build_range_query(start, until), includes_dismissed)
        lists.append(_add_rows(request, missed, start, until) if len(lists) < MAX_MISSED_LISTS else missed)
    return [missed for missed in lists if missed.rows or missed.has_more]


def _add_rows(
    request: HttpRequest, missed: MissedList, since: datetime, until: datetime | None
) -> MissedList:
    try:
        events, has_more = _find_missed(request, missed, since, until)
    except ActionError as error:
        return replace(missed, error=error.full_message)
    rows = build_missed_rows(
        staff_actor(request),
        missed.account.endpoint,
        events[:MAX_LISTED_ROWS],
        {row.event.pk for row in events} if may_read_events(request) else (),
        possessive="Their",
        may_view_attempts=request.user.has_perm("webhooks_app.view_attempt"),
    )
    return replace(missed, rows=rows, has_more=has_more)


def _find_missed(
    request: HttpRequest, missed: MissedList, since: datetime, until: datetime | None
) -> tuple[list[MissedEvent], bool]:
    """Return the newest missed events in the range, and whether there may be more than a list shows."""
    account = missed.account
    endpoint = account.endpoint
    limit = MAX_LISTED_ROWS + 1
    failed = list_newest_failed(endpoint, since, until, limit=limit)
    found = {delivery.event_id: MissedEvent(delivery.event, delivery) for delivery in failed}
    has_more = False
    # Only a scan of the tenant's events finds those without a delivery. Dismissed ones are not counted.
    if missed.includes_dismissed or account.unqueued.total or account.unqueued.is_capped:
        page = list_missed_events(staff_actor(request), endpoint, since=since, until=until, limit=limit)
        found |= {row.event.pk: row for row in page.rows if row.delivery is None}
        has_more = page.cursor is not None
    events = sorted(found.values(), key=lambda row: (row.event.occurred_at, row.event.pk), reverse=True)
    return events, has_more or len(events) >= limit


def _list_changes(
    entries: QuerySet[AuditEntry], time_range: TimeRange, accounts: Sequence[Account]
) -> list[dict[str, Any]]:
    """Return the newest audit entries in the range."""
    newest = entries.order_by("-pk")
    boundary = newest.values_list("pk", flat=True)[MAX_SCANNED_CHANGES - 1 : MAX_SCANNED_CHANGES]
    scanned = newest.filter(*(Q(pk__gte=key) for key in boundary))
    listed = list(scanned.filter(created_at__range=time_range)[:MAX_LISTED_ROWS])
    attach_staff_names(listed)
    labels = {
        account.endpoint.public_id: texts.get_endpoint_names(account.endpoint).label for account in accounts
    }
    return [
        {
            "entry": entry,
            "action": describe_action(entry),
            "actor": describe_actor(entry),
            "target": labels.get(entry.target_id, entry.target_id),
        }
        for entry in listed
    ]
