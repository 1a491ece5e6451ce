"""Find the problems of the installation itself, as opposed to those of receivers.

Alerts, the heartbeat and the metrics use the doctor's checks, so that they all agree with the doctor.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final, NamedTuple

from django.utils.text import capfirst

from ..conf import current
from ..core.monitoring.alerts import AffectedObject, AlertSection
from .alerts.channels import admin_url
from .doctor import environment, flow, pruning, run_check
from .doctor.deliveries import check_stalls
from .doctor.finding import Check, Finding, Level
from .subscriptions import FailingSubscription, find_failing_subscriptions, track_failures
from .undelivered.outbox import find_stuck_tenants

# The check that finds a stall of each kind of work. The keys are labels of the metric `webhook_stalled`.
PROGRESS_CHECKS: Final[Mapping[str, Check]] = {
    "sweep": flow.check_sweep,
    "outbox": flow.check_outbox,
    "deliveries": check_stalls,
    "jobs": flow.check_jobs,
    "inbound": flow.check_inbound,
    "pruning": pruning.check_pruning,
}
# The name of each check that causes alerts. `Alert.cause` stores the name and the subject of the check's
# finding, so neither must change.
_STORED_NAMES: Final[Mapping[Check, str]] = {
    **{check: f"check_{work}" for work, check in PROGRESS_CHECKS.items()},
    flow.check_broadcasts: "check_broadcasts",
    flow.check_quarantine: "check_set_aside",
    environment.check_master_keys: "check_master_keys",
}
# The cause for a periodic sweep that has stopped, as earlier releases stored it.
_SWEEP_CAUSE: Final = "check_tick tick"
# The alerts about these problems are repeated daily.
STALL_CAUSES: Final = frozenset({"check_deliveries deliveries", "check_jobs jobs"})
_TOPICS_CAUSE: Final = "check_topics topic subscriptions"
_MAX_CAUSE_LENGTH: Final = 80


class Problem(NamedTuple):
    """The text of an alert, and when the problem started, if that is known.

    One problem can have several cases, such as stalled endpoints. `since` is the start of the newest case, so
    that an alert about the earlier ones does not hide it.
    """

    section: AlertSection
    since: datetime | None = None


def find_problems(alias: str, now: datetime) -> dict[str, Problem]:
    """Return the problems that a running worker can detect, by `Alert.cause`."""
    problems = _run_checks()
    for outbox in current().OUTBOX_DATABASES:
        cause = f"check_outbox outbox {outbox}"[:_MAX_CAUSE_LENGTH]
        if cause in problems and problems[cause].since:
            problems[cause] = _describe_stuck_tenants(outbox, problems[cause].section, now)
    subscriptions = find_failing_subscriptions(alias, now)
    newest_failure_at = track_failures(alias, subscriptions, now)
    # One unavailable message broker can stop many topic subscriptions, so all of them share one alert.
    if subscriptions:
        problems[_TOPICS_CAUSE] = Problem(_describe_subscriptions(subscriptions), newest_failure_at)
    return problems


def _run_checks() -> dict[str, Problem]:
    """Return the problems that the doctor's checks find, by `Alert.cause`.

    A check that raises an exception is a problem too, and does not hide the others.
    """
    problems = {}
    for check, name in _STORED_NAMES.items():
        for finding in run_check(name.removeprefix("check_").replace("set_aside", "quarantine"), check):
            if finding.level in (Level.FAILED, Level.SKIPPED):
                cause = _SWEEP_CAUSE if check is flow.check_sweep else f"{name} {finding.subject}"
                problems[cause[:_MAX_CAUSE_LENGTH]] = Problem(_describe(finding), finding.since)
    return problems


def _describe_stuck_tenants(outbox: str, section: AlertSection, now: datetime) -> Problem:
    """Treat each tenant as a case, because a fault of one tenant can leave its events waiting for days."""
    starts = find_stuck_tenants(outbox, now)
    if len(starts) > 1:
        section = replace(section, details=f"Events of {len(starts):,} tenants are stuck. {section.details}")
    return Problem(section, max(starts, default=None))


def _describe_subscriptions(subscriptions: Sequence[FailingSubscription]) -> AlertSection:
    affected = [
        AffectedObject(
            f"{row.public_id}: {row.message}", admin_url("webhooks_app_topicsubscription_change", row.pk)
        )
        for row in subscriptions
    ]
    return AlertSection(f"Topic subscriptions: {len(affected):,} failing.", subscriptions[0].fix, affected)


def describe_resolved(cause: str) -> AlertSection:
    """Describe a problem that `find_problems()` no longer returns."""
    subject = flow.SWEEP_SUBJECT if cause == _SWEEP_CAUSE else cause.partition(" ")[2]
    return AlertSection(f"{capfirst(subject)}: resolved.")


def _describe(finding: Finding) -> AlertSection:
    affected = [
        AffectedObject(row.text, admin_url("webhooks_app_endpoint_change", row.pk))
        for row in finding.endpoints
    ]
    return AlertSection(f"{capfirst(finding.subject)}: {finding.message}.", finding.fix, affected)
