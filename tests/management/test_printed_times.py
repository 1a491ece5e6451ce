"""The commands accept every time that the doctor and the alerts print."""

import re
from datetime import datetime, timedelta

import pytest
from django.core import mail
from django.db import transaction
from django.utils import timezone

from tests.support.commands import run
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.pipeline.receiver import OK, TIMEOUT, reply
from webhooks_app import emit, endpoints
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.pipeline.fan_out.batch import fan_out_batch
from webhooks_app.worker.sweep import run_sweep

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = pytest.mark.django_db

TENANTS = ("acme", "books", "cargo")
TIME = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d(?::\d\d)+(?: ?(?:[A-Z]+|[-+]\d\d(?::?\d\d)?))?")


@pytest.mark.parametrize(
    ("zone", "response", "problem"),
    [
        ("Europe/Berlin", TIMEOUT, "stopped responding"),
        ("America/St_Johns", reply(500), "500"),
        ("Asia/Kolkata", None, "no progress"),
    ],
)
@pytest.mark.slow
def test_printed_times_are_accepted(settings, configure, receiver, clock, wait, zone, response, problem):
    settings.TIME_ZONE = zone
    configure(
        QUEUE="poll",
        OUTBOX_DATABASES=["default"],
        ALERT_EMAILS=["ops@example.com"],
        STATIC_HOSTS={f"{tenant}.example.com": ["127.0.0.1"] for tenant in TENANTS},
        ALLOW_NETWORKS=["127.0.0.0/8"],
    )
    hooks = [
        endpoints.create(f"https://{name}.example.com/", ["*"], tenant=name).endpoint for name in TENANTS
    ]
    start = timezone.now() - timedelta(minutes=1)
    output = ""
    for result in (OK, response, response, response, OK):
        for hook in hooks:
            receiver.always(hook, result)
            with transaction.atomic():
                emit("order.paid", {}, tenant=hook.tenant_id)
        fan_out_batch("default", "default")
        for _ in range(2):
            (wait if result else clock.advance)(minutes=5)
        run_sweep("default")
        send_notifications()
        output += run("webhooks_doctor").out
    alerts = "".join(message.body for message in mail.outbox)

    assert problem in alerts
    assert TIME.search(alerts)
    for text in set(TIME.findall(output + alerts)):
        for command in (["webhooks_recover", "--all"], ["webhooks_withdraw", "--type=order.paid"]):
            preview = run(*command, "--since", text)
            assert preview.fault == ""
            since = datetime.fromisoformat(re.search(r"--since=(\S+)", preview.out)[1])
            assert start <= since <= timezone.now()
