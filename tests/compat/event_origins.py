"""The kinds of data that 0.5.0 added: the row or the creator of an event, and the time of its erasure.

`fill_database()` and `fill_outbox()` run on the release, and `resume()` runs after the upgrade.
"""

import io
import os
from datetime import timedelta
from typing import Any

from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

import webhooks_app

from .client import Api, create_key
from .waiting_work import emit

ENDPOINTS = {
    "rows": {"events": ["group.*"], "debounce": {"quiet_seconds": 60}},
    "erased": {},
}


def connect_groups(tenant: str) -> None:
    from django.contrib.auth.models import Group

    webhooks_app.connect_model(
        Group,
        events={"updated": "group.updated"},
        serializer=lambda group: {"name": group.name},
        tenant=lambda group: tenant,
        subject=lambda group: "all groups",
    )


def rename_group(pk: int, name: str) -> None:
    from django.contrib.auth.models import Group

    with transaction.atomic():
        Group(pk=pk, name=name).save()


def create_reminder(key: str) -> str:
    """Create a delayed event of the tenant `creator`, to which a platform endpoint subscribes."""
    tomorrow = timezone.now() + timedelta(days=1)
    fields = {"type": "reminder.due", "data": {}, "tenant_id": "creator", "deliver_at": tomorrow.isoformat()}
    return Api(key)("POST", "events", fields)["id"]


def fill_database(project: Any) -> dict[str, Any]:
    """Store the events that have been fanned out, and return what the project needs to continue."""
    from django.contrib.auth.models import Group

    from webhooks_app.worker import inline

    ids = {name: project.create(name, options)["id"] for name, options in ENDPOINTS.items()}
    Group.objects.bulk_create(Group(pk=pk, name=str(pk)) for pk in (1, 2))
    connect_groups("rows")
    rename_group(1, "first-older")
    rename_group(2, "second-only")
    url = f"http://hooks.customer.com:{os.environ['COMPAT_PORT']}/platform"
    project.api("POST", "webhooks", {"url": url, "events": ["reminder.due"], "platform": True})
    key = create_key("tenant:creator")
    reminders = {"tenant": create_reminder(key), "platform": create_reminder(project.key)}
    project.api("PATCH", f"webhooks/{ids['erased']}", {"enabled": False})
    for name in ("erased", "kept"):
        emit("erased", name, subject=name)
    project.deliver()
    call_command("webhooks_erase", tenant="erased", subject="erased", yes=True, stdout=io.StringIO())
    inline.run_jobs()
    project.api("PATCH", f"webhooks/{ids['erased']}", {"enabled": True})
    return {"ids": ids, "key": key, "reminders": reminders}


def fill_outbox() -> None:
    rename_group(1, "first-newer")


def resume(api: Api, origins: dict[str, Any]) -> dict[str, Any]:
    connect_groups("after the upgrade")
    rename_group(1, "first-upgraded")
    tenant = Api(origins["key"])
    health = api("GET", f"webhooks/{origins['ids']['erased']}/health")
    return {
        "canceled": {
            creator: tenant.request("POST", f"events/{event_id}/cancel", {}).status_code
            for creator, event_id in origins["reminders"].items()
        },
        "missed": health["undelivered"]["missed"],
    }
