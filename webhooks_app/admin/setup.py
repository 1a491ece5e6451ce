"""The setup steps that the overview shows until an installation has processed its first event."""

from dataclasses import dataclass

from .. import conf
from ..event_types.connected import list_offered_types
from ..models import Event, OutboxEntry, Statistic
from ..ops.doctor.finding import Finding, Level
from ..ops.doctor.flow import SWEEP_SUBJECT, check_sweep
from ..ops.overview import Overview


@dataclass(frozen=True, slots=True)
class Setup:
    """The progress of a new installation."""

    has_keys: bool
    has_event_types: bool
    has_emitted: bool
    # Workers run a maintenance step, the periodic sweep, every few seconds. If the check of that sweep finds
    # a problem, which suggests that no worker is running, this is the finding. Otherwise, it is None.
    worker_problem: Finding | None
    # Whether the missing worker is the only problem and no event is waiting for a worker.
    is_idle: bool


def find_worker_problem() -> Finding | None:
    """Return the finding that suggests that no worker is running, or None."""
    return next((finding for finding in check_sweep() if finding.level is not Level.OK), None)


def get_setup(overview: Overview) -> Setup | None:
    """Return the setup progress, or None if the installation is already in use."""
    settings = conf.current()
    if overview.hours or overview.issues:
        return None
    # Old events are pruned, so an installation that is in use can have statistics but no events.
    has_history = any(model.objects.exists() for model in (Event, Statistic))
    if has_history and overview.webhooks:
        return None
    problems = overview.findings
    worker_problem = next((finding for finding in problems if finding.subject == SWEEP_SUBJECT), None)
    has_other_problems = bool(overview.subscriptions) or any(each is not worker_problem for each in problems)
    # Query the outbox databases only if there are no other problems, because one of those problems could be
    # that an outbox database is unreachable.
    has_outbox_entries = not has_other_problems and any(
        OutboxEntry.objects.using(alias).exists() for alias in settings.OUTBOX_DATABASES
    )
    return Setup(
        has_keys=bool(settings.encryption_keys),
        has_event_types=bool(list_offered_types(is_platform=True)),
        has_emitted=has_history or has_outbox_entries,
        worker_problem=worker_problem,
        is_idle=worker_problem is not None and not (has_other_problems or has_outbox_entries),
    )
