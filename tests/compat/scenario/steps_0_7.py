"""Steps that use the features that 0.7.0 added."""

from datetime import timedelta
from enum import Enum

from django.db import transaction
from django.utils import timezone

import webhooks_app

from .project import LATE_RETRY, outcome
from .steps_0_4 import _list_deliveries, _wait_for_requests


def withdrawing_by_the_time_of_emission(project):
    endpoint = project.create("acme", **LATE_RETRY)
    since = timezone.now() - timedelta(hours=1)
    project.receiver.status = 500
    project.emit("acme")
    project.emit("acme", occurred_at=since - timedelta(days=1))
    preview = webhooks_app.withdraw_events(["order.paid", "card.*"], since=since, dry_run=True)
    command = ["webhooks_withdraw", "--type", "order.paid", "--since", since.isoformat(), "--emitted"]
    status = project.manage(*command, "--as-of", (since + timedelta(minutes=1)).isoformat(), "--yes")
    kept = _list_deliveries(project, endpoint)
    withdrawal = webhooks_app.withdraw_events("order.paid", since=since, emitted=True)
    return {
        "preview": [preview.events, preview.left_out, list(preview.unmatched_types)],
        "as of an earlier time": {"status": status, "deliveries": kept},
        "withdrawn": withdrawal.events,
        "deliveries": _list_deliveries(project, endpoint),
    }


def recovering_by_the_time_of_emission(project):
    project.create("acme", policy_overrides={"waits": []})
    since = timezone.now() - timedelta(hours=1)
    project.receiver.status = 500
    project.emit("acme", {"n": 1}, occurred_at=since - timedelta(days=1))
    project.receiver.status = 204
    preview = webhooks_app.recover_all(since=since, dry_run=True)
    status = project.manage("webhooks_recover", "--all", "--since", since.isoformat(), "--emitted", "--yes")
    _wait_for_requests(project, "acme", 2)
    return {
        "preview": [preview.deliveries, preview.left_out],
        "status": status,
        "arrived": project.numbers("acme"),
    }


def policy_that_holds_on_503(project):
    endpoint = project.create("acme", policy_overrides={"holds_on_503": True})
    invalid = {"policy_overrides": {"holds_on_503": "yes"}}
    return {
        "shown": endpoint["policy_overrides"],
        "invalid": project.call("PATCH", f"webhooks/{endpoint['id']}", invalid)["status"],
    }


def emitting_enum_members(project):
    names = Enum("Name", {"PAID": "order.paid", "ACME": "acme", "FIRST": "order-1"}, type=str)
    project.create("acme")
    with transaction.atomic():
        webhooks_app.emit_many(
            [{"type": names.PAID, "data": {}, "tenant": names.ACME, "event_id": names.FIRST}]
        )
    return project.requests("acme")


def handler_with_a_list_of_types(project):
    from webhooks_app.inbound import webhook_handler

    return outcome(lambda: webhook_handler("github", ["push", "ping"])(print))
