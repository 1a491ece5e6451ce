"""The data that 0.7.0 added: repair jobs that select by the time of emission, and `holds_on_503`.

`fill_database()` and `fill_outbox()` run on the release, and `resume()` runs after the upgrade.
"""

import time
from datetime import datetime, timedelta
from typing import Any

from django.utils import timezone

from .client import Api
from .waiting_work import emit

BACKDATING = timedelta(hours=1)


def fill_database(project: Any) -> dict[str, str]:
    """Store a backdated event that has failed, and the job that recovers it. The receiver must be failing."""
    from webhooks_app.actions.jobs.recover_all import start_recovery
    from webhooks_app.actions.python_caller import SYSTEM_ACTOR

    since = timezone.now()
    limited = project.create("limited", {"policy_overrides": {"holds_on_503": True}})
    project.create("backdated", {"policy_overrides": {"waits": []}})
    emit("backdated", "failed", occurred_at=since - BACKDATING)
    project.deliver()
    start_recovery(SYSTEM_ACTOR, since=since, enable=False, total=1)
    return {"limited_id": limited["id"]}


def fill_outbox() -> None:
    """Store three backdated events, and a withdrawal that selects only the second."""
    from webhooks_app.actions.jobs.withdraw import Selection, start_withdrawal
    from webhooks_app.actions.python_caller import SYSTEM_ACTOR

    occurred_at = timezone.now() - BACKDATING
    emit("imported", "before", occurred_at=occurred_at)
    since = read_time_between_events()
    emit("imported", "selected", occurred_at=occurred_at)
    as_of = read_time_between_events()
    emit("imported", "after", occurred_at=occurred_at)
    selection = Selection(["order.paid"], since, tenant_id="imported", as_of=as_of)
    start_withdrawal(SYSTEM_ACTOR, selection)


def read_time_between_events() -> datetime:
    """Return the current time, with a margin on both sides, because `restore()` keeps only whole seconds."""
    time.sleep(1)
    now = timezone.now()
    time.sleep(1)
    return now


def resume(api: Api, stored: dict[str, str]) -> dict[str, Any]:
    return api("GET", f"webhooks/{stored['limited_id']}")["policy_overrides"]
