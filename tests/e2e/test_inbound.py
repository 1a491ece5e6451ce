"""Each inbound event is handled, or is waiting or failed and reported. The handlers keep the record."""

import json
from contextlib import suppress
from datetime import timedelta

import pytest
from django.core import mail
from django.db import connections
from django.db.models import F
from django.db.models.functions import Now
from django.test import Client

from tests.e2e import inbound_handlers
from tests.e2e.broker import redis_broker
from tests.e2e.listening import DefaultRunCommand
from tests.e2e.processes import Worker
from tests.support.ops.scraping import scrape
from tests.support.providers.signing import SECRET, headers_of
from webhooks_app.exceptions import Conflict
from webhooks_app.inbound.actions import process_again
from webhooks_app.models import InboundEvent
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.ops.doctor import CHECKS, Level

SHORT_WAITS = {
    "webhooks_app.inbound.processing:CLAIM_DURATION": 2.0,
    "webhooks_app.worker.inbound:CLAIM_DURATION": 2.0,
    "webhooks_app.worker.callbacks:TIMEOUT_SECONDS": 2.0,
    "webhooks_app.inbound.triage:HANDOVER_TIME": 0.5,
}
# Only the second worker has a handler for `new`, and only the third has one for `missing`.
WORKING = ("healthy", "new")
BROKEN = ("failing", "missing", "hanging", "crashing")


class Project:
    """The pytest process is the web process. It has every handler, except one for the type `unwanted`."""

    def __init__(self, stage, worker_class):
        self.stage = stage
        self.types = []
        self._worker_class = worker_class
        self._record = stage.folder / "completed"
        self._record.touch()
        stage.choice.constants |= SHORT_WAITS | {"tests.e2e.inbound_handlers:FOLDER": str(stage.folder)}

    def start_worker(self, new_handlers=""):
        environment = {"NEW_HANDLERS": new_handlers}
        worker = self._worker_class(self.stage.folder, self.stage.choice, environment=environment)
        self.stage.keep(worker)
        self.stage.workers.append(worker)
        return worker.start().supervise()

    def send(self, *types):
        for event_type in types:
            number = len(self.types)
            body = json.dumps({"number": number})
            headers = {**headers_of("github", str(number), body), "x-github-event": event_type}
            response = Client().post("/webhooks/in/github/", body, "application/json", headers=headers)
            assert response.status_code == 200
            self.types.append(event_type)

    def get_sent(self, *types):
        return {number for number, event_type in enumerate(self.types) if event_type in types}

    def get_completed(self):
        return set(map(int, self._record.read_text().split()))

    def skip_waits_until(self, condition, what, *, max_attempts=4):
        """Make retries due immediately. A broken event then waits, once it has made `max_attempts`."""
        waiting = InboundEvent.objects.filter(state="pending", claim=None, next_at__gt=Now())

        def check():
            retried = waiting.exclude(type__in=BROKEN, attempts__gte=max_attempts).exclude(type="missing")
            retried.update(next_at=Now())
            return condition()

        self.stage.until(check, what, seconds=120, every=0.2)


@pytest.mark.long
@pytest.mark.parametrize(("worker_class", "queue"), [(Worker, "celery"), (DefaultRunCommand, "notify")])
def test_every_event_is_handled_or_reported(
    make_stage, own_postgres, redis_url, settings, worker_class, queue
):
    options = {"QUEUE": queue, "INBOUND_SECRETS": {"github": SECRET}}
    stage = make_stage(redis_broker(redis_url), postgres=own_postgres.url, **options)
    inbound_handlers.register("new missing")
    project = Project(stage, worker_class)
    events = InboundEvent.objects.all()
    traffic = ["healthy", "unwanted", "new", "healthy"] * 5

    outdated_worker = project.start_worker()
    project.send("failing", "missing", *traffic)
    stage.until(lambda: not events.filter(type="new", error="").exists(), "the worker sees the events")
    project.send("hanging", *traffic)
    stage.until(events.filter(type="hanging", attempts=1).exists, "a handler hangs")
    outdated_worker.kill()

    worker = project.start_worker("new")
    project.send(*traffic)
    own_postgres.kill()
    own_postgres.start()
    connections.close_all()
    project.send("healthy", "healthy", "crashing", "failing", *traffic)

    unsettled = events.filter(state="pending").exclude(type__in=BROKEN, attempts__gte=4, claim=None)
    unsettled = unsettled.exclude(type="missing", error="handler_missing")
    project.skip_waits_until(lambda: not unsettled.exists(), "only the broken events are left")
    last_chance = events.filter(event_id="0")
    last_chance.update(attempts=12, next_at=Now())
    stage.until(last_chance.filter(state="failed").exists, "an event fails permanently")

    assert project.get_completed() == project.get_sent(*WORKING)
    states = {int(number): state for number, state in events.values_list("event_id", "state")}
    expected = (
        {"unwanted": "ignored"} | dict.fromkeys(WORKING, "processed") | dict.fromkeys(BROKEN, "pending")
    )
    assert states == {number: expected[name] for number, name in enumerate(project.types)} | {0: "failed"}

    events.update(received_at=F("received_at") - timedelta(minutes=15))
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ALERT_EMAILS": ["ops@example.com"]}
    send_alerts()
    (alert,) = mail.outbox
    findings = list_inbound_problems()
    assert {finding.level for finding in findings} == {Level.WARNING}
    assert findings[0].message.startswith("1 failed permanently")
    for report in (alert.body, findings[1].message):
        assert "1 from github with KeyError in tests.e2e.inbound_handlers.fail" in report
        assert "1 from github with handler_missing" in report
        assert "2 from github with worker_lost" in report
    assert scrape()["webhook_inbound_failing"] == 4

    worker.kill()
    (stage.folder / "repaired").touch()
    project.start_worker("new missing")
    for event in events.filter(state__in=["pending", "failed"]):
        with suppress(Conflict):  # The event without a handler may be due already.
            process_again(stage.actor, event)
    stage.until(lambda: not events.filter(state="pending").exists(), "the repaired events are handled")
    assert project.get_completed() == project.get_sent(*WORKING, *BROKEN)
    assert list_inbound_problems() == []


def list_inbound_problems():
    findings = [row for name, check, _ in CHECKS if name.startswith("inbound") for row in check()]
    return [finding for finding in findings if finding.level is not Level.OK]
