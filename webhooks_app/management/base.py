"""What commands share: errors as people read them, times as options, and running a job."""

import time
from datetime import datetime
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import DatabaseError
from django.utils import timezone

from .. import conf
from ..actions.jobs.job import OPEN
from ..core.faults import Fault
from ..core.times import parse_time
from ..db.transactions import UNMIGRATED, lacks_tables
from ..exceptions import ActionError, ConfigurationError
from ..models import Job
from ..worker.jobs import take_turn


class DatabaseCommand(BaseCommand):
    """A command that reads our tables, and tells what it cannot do in a line instead of a traceback."""

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run it. Raises CommandError for what an action refuses, and for missing settings and tables."""
        try:
            return super().execute(*args, **options)
        except ActionError as error:
            raise CommandError(error.told) from error
        except ConfigurationError as error:
            raise CommandError(str(error)) from error
        except DatabaseError as error:
            if lacks_tables(error):
                raise CommandError(UNMIGRATED) from error
            raise


MOMENT = "a time with its zone (2026-01-31T10:00Z), or how long ago (30m, 12h, 7d)"


def moment(name: str, text: str | None) -> datetime | None:
    """Return the time that the option `name` gives. Raises CommandError unless it has the form of MOMENT."""
    if text is None:
        return None
    try:
        return parse_time(text, now=timezone.now())
    except Fault as fault:
        raise CommandError(f"--{name}: {fault.message}") from None


# Seconds between two looks at a job that another worker has taken.
PAUSE = 0.5


def work_on(job: Job) -> Job:
    """Work on a job, beside any workers, until it has ended. Raises CommandError unless it succeeded."""
    alias = conf.current().DATABASE
    while job.state in OPEN:
        if not take_turn(alias, job.pk):
            time.sleep(PAUSE)
        job.refresh_from_db(using=alias)
    if job.state != Job.State.SUCCEEDED:
        raise CommandError(f"the job {job.public_id} {job.state}: {job.error}")
    return job
