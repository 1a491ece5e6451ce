"""A worker's threads import nothing, because they may hold a lock or a lease at that time."""

import json
import sys
from datetime import timedelta
from urllib.parse import urlsplit

import pytest
from django.test import Client
from django.utils import timezone

from tests.e2e import inbound_handlers
from tests.e2e.broker import redis_broker
from tests.e2e.processes import Worker
from tests.e2e.run_command import RunCommand
from tests.support.net.receiver import Receiver, Reply
from tests.support.providers.signing import SECRET, headers_of
from webhooks_app import endpoints, erase_events
from webhooks_app.models import Attempt, InboundEvent, Job


class RunWithoutChecks(RunCommand):
    """The system checks would import the classes that the settings name."""

    def command(self):
        return [*super().command(), "--skip-checks"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("worker_class", "options"),
    [
        (Worker, {"QUEUE": "celery"}),
        (RunWithoutChecks, {"QUEUE": "notify"}),
        (RunWithoutChecks, {"QUEUE": "poll", "TRANSPORT": "requests", "TRACING": True}),
    ],
)
def test_threads_import_nothing(make_stage, redis_url, tmp_path, worker_class, options):
    redis_port = urlsplit(redis_url).port
    receiver = Receiver()
    stage = make_stage(
        redis_broker(redis_url),
        receiver=receiver,
        DESTINATIONS=["redis"],
        INBOUND_SECRETS={"github": SECRET},
        ALERT_EMAILS=["ops@example.com"],
        EXTRA_PORTS=[receiver.port, redis_port],
        **options,
    )
    stage.choice.constants |= {
        "tests.e2e.inbound_handlers:FOLDER": str(tmp_path),
        "webhooks_app.notifications.thread:FIRST_RUN_DELAY_SECONDS": 0,
        "webhooks_app.notifications.thread:INTERVAL_SECONDS": 0.5,
    }
    log = tmp_path / "imports"
    log.touch()
    environment = {"IMPORT_LOG": str(log), "NEW_HANDLERS": ""}
    worker = worker_class(stage.folder, stage.choice, environment=environment)
    stage.keep(worker)
    stage.workers.append(worker)
    worker.start()

    once = {"waits": [], "jitter": 0.0}
    receiver.on("failing", Reply(500, body=b"<p>Error</p>"))
    receiver.on("dropping", Reply(drop=True))
    stage.endpoint("signed", signing=["v1", "v1a"], filter={"data.place": 0})
    stage.endpoint("standard", signing=["rfc9421"], format="cloudevents")
    failing = stage.endpoint("failing", policy_overrides=once)
    stage.endpoint("dropping", policy_overrides=once)
    stage.endpoint(url=f"redis://streams.e2e:{redis_port}/missing", policy_overrides=once)
    (event_id,) = stage.emit()
    stage.settle()
    assert Attempt.objects.count() == 5

    inbound_handlers.register("")
    body = json.dumps({"number": 1})
    headers = {**headers_of("github", "1", body), "x-github-event": "healthy"}
    assert Client().post("/webhooks/in/github/", body, "application/json", headers=headers).status_code == 200
    stage.until(InboundEvent.objects.filter(state="processed").exists, "the handler has run")

    endpoints.recover(failing, since=timezone.now() - timedelta(hours=1))
    stage.until(lambda: receiver.count("failing") == 2, "the event is recovered")
    erase_events(event_id=event_id)
    stage.until(lambda: not Job.objects.filter(finished_at=None).exists(), "the jobs have finished")

    packages = {name.partition(".")[0] for name in log.read_text().split()}
    assert packages - sys.stdlib_module_names == set(), log.read_text()
