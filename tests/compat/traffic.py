"""The parts of the interface that only a running project shows: signals, filter operators and exports."""

import csv
import io
import json
import re
from collections.abc import Iterator
from functools import cache

from django.conf import settings
from django.db import connection, transaction
from django.dispatch import Signal
from django.test import Client, override_settings

import webhooks_app
from tests.support.net.receiver import Receiver

from .client import Api, create_key

Items = Iterator[tuple[str, list[str]]]
OPERANDS = (1, "a", True, None, [1], {"$eq": 1}, [{"$eq": 1}])


@cache
def cause_every_signal() -> dict[str, list[str]]:
    """Send events to failing receivers, and return the sender and the arguments of each signal."""
    from webhooks_app import signals as module
    from webhooks_app.models import EndpointState

    names = {value: name for name, value in vars(module).items() if isinstance(value, Signal)}
    sent = {}

    def record(signal, sender, **arguments):
        sent[names[signal]] = [f"sender {sender.__name__}", *arguments]

    def emit(tenant, event_type="order.paid"):
        with transaction.atomic():
            webhooks_app.emit(event_type, {}, tenant=tenant)

    for signal in names:
        signal.connect(record)
    with Receiver(status=204, keep_alive=False) as receiver:
        changes = {"QUEUE": "inline", "EXTRA_PORTS": [receiver.port]}
        with override_settings(WEBHOOKS=settings.WEBHOOKS | changes):
            api = Api(create_key())
            url = f"http://hooks.customer.com:{receiver.port}/in"
            for tenant, overrides, receiver.status in (
                ("gone", {}, 410),
                ("redirect", {"warns_redirect": True}, 302),
                ("breaker", {"breaker": {"failures": 1}}, 500),
            ):
                fields = {"url": url, "events": ["*"], "tenant_id": tenant, "policy_overrides": overrides}
                api("POST", "webhooks", fields)
                emit(tenant)
            # A real warning about failures would take hours.
            EndpointState.objects.update(warnings=1)
            receiver.status = 204
            emit("redirect")
            with connection.cursor() as cursor:
                cursor.execute(
                    """CREATE TRIGGER broken BEFORE INSERT ON webhooks_app_event
                    WHEN new.type = 'order.broken' BEGIN SELECT RAISE(ABORT, 'broken'); END"""
                )
            for event_type in ("order.broken", "order.paid", "order.paid", "order.paid"):
                emit("other", event_type)
    assert set(sent) == set(names.values()), f"Cause these signals too: {set(names.values()) - set(sent)}"
    return sent


def signals() -> Items:
    yield from cause_every_signal().items()


def filters() -> Items:
    """List the operands that each operator accepts. The error for an unknown operator names the others."""
    api = Api(create_key())
    created = api(
        "POST", "webhooks", {"url": "https://hooks.customer.com/in", "events": ["a.b"], "tenant_id": "acme"}
    )

    def submit(operator, operand):
        return api.request("PATCH", f"webhooks/{created['id']}", {"filter": {"data.a": {operator: operand}}})

    for operator in set(re.findall(r"\$\w+", submit("$_", 1).content.decode())) - {"$_"}:
        yield (
            operator,
            [json.dumps(value) for value in OPERANDS if submit(operator, value).status_code == 200],
        )


def exports() -> Items:
    """Download each export. Programs can read a CSV file by position, so the positions are recorded too."""
    from django.contrib.auth.models import User

    cause_every_signal()
    client = Client()
    client.force_login(User.objects.create_superuser("exports"))
    for table in ("deliveries", "attempts"):
        path = f"/admin/webhooks_app/delivery/export/{table}"
        columns = next(csv.reader(io.StringIO(client.get(f"{path}.csv").getvalue().decode("utf-8-sig"))))
        yield f"{table}.csv", [f"{name} at {index}" for index, name in enumerate(columns)]
        yield f"{table}.jsonl", list(json.loads(client.get(f"{path}.jsonl").getvalue().splitlines()[0]))
