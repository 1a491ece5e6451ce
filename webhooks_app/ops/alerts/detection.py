"""Find the problems that cause alerts, and describe each one from the current rows."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final

from django.db.models import Count, Max, Min, Q, QuerySet
from django.utils.text import capfirst
from django.utils.timezone import localtime

from ...core import alerts
from ...core.alerts import ALERT_DELAY, AffectedObject, AlertAction, AlertSection
from ...core.causes import Cause, explain_failure
from ...core.states import AttemptResult
from ...core.untrusted import format_field_name
from ...models import Alert, Delivery, Endpoint
from ...models.endpoint import FAILING, IGNORED
from ...tenancy import load_tenant_names
from ..doctor.environment import check_master_keys
from ..doctor.finding import Level
from ..doctor.flow import SWEEP_SUBJECT, check_outbox, check_set_aside, check_tick
from ..failures import UNRESOLVED
from ..health import EndpointStatus, get_endpoint_status
from ..overview import (
    DAY,
    MAX_COUNTED_DELIVERIES,
    REPORTED_DISABLED,
    REPORTED_FAILING,
    Undelivered,
    count_undelivered,
    is_auto_disabled,
)
from ..sample import get_latest_failure
from ..subscriptions import find_failing_subscriptions
from .channels import admin_url

# A single failed request is not enough to cause an alert.
MIN_CONSECUTIVE_FAILURES: Final = 3
# This is longer than any retry delay. An endpoint whose last failure is older is idle, and its health is
# unknown.
MAX_FAILURE_AGE: Final = 2 * DAY
MAX_LISTED_ENDPOINTS: Final = 1_000
# A transaction that finishes a delivery has committed after this long.
COMMIT_GRACE_PERIOD: Final = timedelta(minutes=1)

# The `Alert.cause` that all versions store when the periodic sweep has stopped.
_SWEEP_CAUSE: Final = "check_tick tick"
# Alerts by (tenant ID, partner ID, cause). The cause is a kind of failure, or a doctor check and its subject.
DetectedAlerts = dict[tuple[str | None, str | None, str], Alert]


def detect_alerts(alias: str, now: datetime, start: datetime, until: datetime) -> DetectedAlerts:
    """Return unsaved alerts for current problems and for deliveries that failed in the time range."""
    detected: DetectedAlerts = {}

    def record(tenant_id: str | None, partner_id: str | None, cause: str, since: datetime) -> Alert:
        new = Alert(tenant_id=tenant_id, partner_id=partner_id, cause=cause, since=since)
        alert = detected.setdefault((tenant_id, partner_id, cause), new)
        alert.since = min(alert.since, since)
        return alert

    groups = _get_failing_endpoints(alias, now).values_list("tenant_id", "partner_id", "state__last_error")
    for tenant_id, partner_id, error, since in groups.annotate(Min("state__first_failure_at")):
        record(tenant_id, partner_id, alerts.get_failure_kind(error), since).failing_at = now
    for tenant_id, partner_id, error, state, since, count in _count_failed_deliveries(alias, start, until):
        record(tenant_id, partner_id, alerts.get_failure_kind(error, state), since).lost += count
    for cause in _find_internal_problems(alias, now):
        record(None, None, cause, now).failing_at = now
    return detected


def _get_monitored_endpoints(alias: str) -> QuerySet[Endpoint]:
    """Return the endpoints that can cause alerts, excluding deleted, ignored and test endpoints."""
    rows = Endpoint.objects.using(alias).filter(deleted_at=None, environment=Endpoint.Environment.LIVE)
    return rows.exclude(IGNORED)


def _get_failing_endpoints(alias: str, now: datetime) -> QuerySet[Endpoint]:
    return _get_monitored_endpoints(alias).filter(
        REPORTED_FAILING,
        state__consecutive_failures__gte=MIN_CONSECUTIVE_FAILURES,
        state__first_failure_at__lte=now - ALERT_DELAY,
        state__last_failure_at__gt=now - MAX_FAILURE_AGE,
    )


def _count_failed_deliveries(
    alias: str, start: datetime, until: datetime
) -> QuerySet[Delivery, tuple[Any, ...]]:
    rows = Delivery.objects.using(alias).filter(UNRESOLVED, endpoint__in=_get_monitored_endpoints(alias))
    rows = rows.filter(finished_at__gt=start, finished_at__lte=until)
    groups = rows.values_list("endpoint__tenant_id", "endpoint__partner_id", "last_error", "state")
    return groups.annotate(Min("finished_at"), Count("pk"))


def _find_internal_problems(alias: str, now: datetime) -> dict[str, AlertSection]:
    """Return the problems on the sending side that a running worker can detect, by alert cause."""
    # The names of the checks and their subjects are stored in `Alert.cause`, so they must not change.
    problems = {
        (_SWEEP_CAUSE if check is check_tick else f"{check.__name__} {finding.subject}"): AlertSection(
            f"{capfirst(finding.subject)}: {finding.message}.", finding.fix
        )
        for check in (check_tick, check_outbox, check_set_aside, check_master_keys)
        for finding in check()
        if finding.level is Level.FAILED
    }
    # One unavailable broker stops many subscriptions, so they share an alert.
    if subscriptions := find_failing_subscriptions(alias, now):
        affected = [
            AffectedObject(
                f"{each.public_id}: {each.message}",
                admin_url("webhooks_app_topicsubscription_change", each.pk),
            )
            for each in subscriptions
        ]
        headline = f"Topic subscriptions: {len(affected):,} failing."
        problems["check_topics topic subscriptions"] = AlertSection(headline, subscriptions[0].fix, affected)
    return problems


def describe_alert(alias: str, alert: Alert, action: AlertAction, now: datetime) -> list[AlertSection]:
    """Return the paragraphs to send for an alert. The list is empty if nothing applies any more."""
    if alert.cause.startswith("check_"):
        subject = SWEEP_SUBJECT if alert.cause == _SWEEP_CAUSE else alert.cause.partition(" ")[2]
        resolved = AlertSection(f"{capfirst(subject)}: resolved.")
        return [_find_internal_problems(alias, now).get(alert.cause, resolved)]
    description = _Description(alias, alert, now)
    if action is AlertAction.REPORT_RECOVERY:
        description.add_working()
    elif alert.failing_at == now:
        description.add_failing()
    if alert.lost:
        description.add_failed_deliveries()
    if action is AlertAction.REPORT_RECOVERY:
        description.add_disabled()
    return description.sections


class _Description:
    """Builds the paragraphs about one owner and cause. Each endpoint appears in at most one of them."""

    def __init__(self, alias: str, alert: Alert, now: datetime) -> None:
        self.alias, self.alert, self.now = alias, alert, now
        tenant_name = load_tenant_names({alert.tenant_id}).get(alert.tenant_id) if alert.tenant_id else None
        self.owner = format_field_name(tenant_name or alert.tenant_id or alert.partner_id or "")
        self.name = self.owner or "Platform"
        self.remaining = _get_monitored_endpoints(alias).filter(
            tenant_id=alert.tenant_id, partner_id=alert.partner_id
        )
        self.sections: list[AlertSection] = []

    def add_failing(self) -> None:
        """Describe the endpoints that are failing with this cause now."""
        alert = self.alert
        if endpoints := self._select(
            REPORTED_FAILING, state__last_error__in=alerts.get_error_codes(alert.cause)
        ):
            count = _sum_undelivered(self.alias, [each.pk for each in endpoints], alert.since)
            counts = (
                f"{_format_capped_count(count.waiting)} waiting, {_format_capped_count(count.missing)} "
                "failed permanently"
            )
            cause = _get_cause(self.alias, alert.cause, self.owner, endpoints[0])
            section = alerts.describe_failures(
                self.name, cause, _format_time(alert.since), webhooks=len(endpoints), counts=counts
            )
            self._add(section, endpoints)

    def add_working(self) -> None:
        """Describe the endpoints that failed during the alert and work again."""
        alert = self.alert
        if endpoints := self._select(~FAILING, state__enabled=True, state__last_failure_at__gte=alert.since):
            missing = _sum_undelivered(self.alias, [each.pk for each in endpoints], alert.since).missing
            section = alerts.describe_recovery(
                self.name, _format_time(alert.failing_at), _format_capped_count(missing) if missing else ""
            )
            if failing := self.remaining.filter(REPORTED_FAILING).count():
                section = replace(
                    section, more=f"{section.more} Other webhooks that are still failing: {failing:,}."
                )
            self._add(section, endpoints)

    def add_disabled(self) -> None:
        """Describe the endpoints that stopped failing only because they were disabled."""
        errors, since = alerts.get_error_codes(self.alert.cause), self.alert.since
        if endpoints := self._select(
            REPORTED_DISABLED, state__last_error__in=errors, state__disabled_at__gte=since
        ):
            self._add(alerts.describe_disabled(self.name, len(endpoints)), endpoints)

    def add_failed_deliveries(self) -> None:
        """Describe the deliveries that failed with this cause, unless they were reported or recovered."""
        alert = self.alert
        since = alert.told_at - COMMIT_GRACE_PERIOD if alert.told_at else alert.since
        window = since.replace(microsecond=0), (self.now - COMMIT_GRACE_PERIOD).replace(microsecond=0)
        rows = Delivery.objects.using(self.alias).filter(
            UNRESOLVED, endpoint__in=self.remaining, finished_at__range=window
        )
        groups = rows.values_list("endpoint_id", "last_error", "state").annotate(
            Count("pk"), Max("finished_at")
        )
        counts: Counter[int] = Counter()
        latest: dict[int, datetime] = {}
        for endpoint_id, error, state, count, finished_at in groups:
            if alerts.get_failure_kind(error, state) == alert.cause:
                counts[endpoint_id] += count
                latest[endpoint_id] = max(finished_at, latest.get(endpoint_id, finished_at))
        if endpoints := self._select(pk__in=[key for key, _ in counts.most_common(MAX_LISTED_ENDPOINTS)]):
            unfixed = [each for each in endpoints if not _has_worked_since(each, latest[each.pk])]
            cause = _get_cause(self.alias, alert.cause, self.owner, (unfixed or endpoints)[0])
            section = alerts.describe_lost_events(
                self.name,
                cause,
                _format_time(since),
                _format_event_count(counts.total()),
                is_fixed=not unfixed,
            )
            self._add(section, endpoints)

    def _select(self, *conditions: Q, **lookups: Any) -> list[Endpoint]:
        rows = self.remaining.filter(*conditions, **lookups).select_related("state")
        return list(rows.order_by("-state__last_failure_at", "pk")[:MAX_LISTED_ENDPOINTS])

    def _add(self, section: AlertSection, endpoints: Sequence[Endpoint]) -> None:
        self.sections.append(replace(section, affected=[_describe_endpoint(each) for each in endpoints]))
        self.remaining = self.remaining.exclude(pk__in=[each.pk for each in endpoints])


def _has_worked_since(endpoint: Endpoint, failed_at: datetime) -> bool:
    successes = endpoint.state.last_success_at, endpoint.state.tested_at
    return get_endpoint_status(endpoint) is EndpointStatus.WORKING and any(
        at and at > failed_at for at in successes
    )


def _describe_endpoint(endpoint: Endpoint) -> AffectedObject:
    """Name an endpoint by its ID. Its description and URL are untrusted and may contain secrets."""
    endpoint_status = get_endpoint_status(endpoint)
    status = "is disabled." if endpoint_status is EndpointStatus.OFF else f"is {endpoint_status.lower()}."
    if is_auto_disabled(endpoint):
        status = "was disabled automatically and receives no events until it is enabled."
    return AffectedObject(
        f"{endpoint.public_id} {status}", admin_url("webhooks_app_endpoint_change", endpoint.pk)
    )


def _sum_undelivered(alias: str, endpoint_ids: Sequence[int], since: datetime) -> Undelivered:
    """Return the total failed and pending deliveries of several endpoints."""
    found = count_undelivered(alias, endpoint_ids, since).values()
    return Undelivered(sum(each.missing for each in found), sum(each.waiting for each in found))


def _get_cause(alias: str, kind: str, owner: str, endpoint: Endpoint) -> Cause:
    """Return the cause, with the details of the endpoint's latest failure if that is of the same kind."""
    latest = get_latest_failure(alias, endpoint)
    result = latest if latest.error in alerts.get_error_codes(kind) else AttemptResult(error=kind)
    # Omit the host name. A spam filter could reject the whole email because of one listed domain.
    cause = explain_failure(result, possessive=f"{owner}'s" if owner else "The receiver's", url=endpoint.url)
    return cause or Cause(kind, "", "")


def _format_time(at: datetime | None) -> str:
    return f"{localtime(at):%Y-%m-%d %H:%M %Z}"


def _format_event_count(count: int) -> str:
    return "1 event" if count == 1 else f"{count:,} events"


def _format_capped_count(count: int) -> str:
    """Format a result of `count_undelivered()`, which stops counting at a limit."""
    return (
        f"at least {_format_event_count(count)}"
        if count >= MAX_COUNTED_DELIVERIES
        else _format_event_count(count)
    )
