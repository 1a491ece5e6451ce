"""The overview reports everything about the installation that causes an alert."""

from base64 import b64encode
from datetime import timedelta

import pytest
from django.urls import reverse

from tests.support.actions.builders import make_endpoint
from webhooks_app import on_event
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Job, ListenerCall, RefusedRecord, TopicSubscription
from webhooks_app.ops.alerts.detection import detect_alerts
from webhooks_app.pipeline.reporting.listeners import list_listener_names
from webhooks_app.worker.sweep import run_sweep

pytestmark = pytest.mark.django_db

HEALTHY = "No problem was found"


def note_event(event):
    pass


def use_wrong_key(configure):
    configure(MASTER_KEYS=[b64encode(b"the master key of another place.").decode()])


def delay_listener(configure):
    on_event("*")(note_event)
    (name,) = list_listener_names()
    created_at = db_now() - timedelta(hours=5)
    ListenerCall.objects.create(listener=name, event_id="evt_1", endpoint_count=1, created_at=created_at)


def fail_broadcast_behind_other_jobs(configure):
    for number in range(3):
        Job.objects.create(public_id=f"job_{number}", kind=Job.Kind.RECOVER, created_at=db_now())
    times = {"created_at": db_now(), "finished_at": db_now()}
    Job.objects.create(public_id="job_failed", kind=Job.Kind.BROADCAST, state=Job.State.FAILED, **times)


def reject_record(configure):
    configure(TOPIC_SOURCES=["redis"])
    times = {"next_at": db_now() + timedelta(days=1), "created_at": db_now(), "updated_at": db_now()}
    url = "redis://broker.customer.com/orders"
    subscription = TopicSubscription.objects.create(public_id="sub_1", url=url, **times)
    RefusedRecord.objects.create(subscription=subscription, size=0, refused_at=db_now())


@pytest.mark.parametrize(
    ("cause_problem", "headline"),
    [
        (use_wrong_key, "Secrets cannot be decrypted"),
        (delay_listener, "Calls of listeners are delayed"),
        (fail_broadcast_behind_other_jobs, "Deliveries are delayed"),
        (reject_record, "Some topic records were rejected"),
    ],
)
def test_problem_that_alerts_is_shown(boss, configure, cause_problem, headline):
    url = reverse("admin:app_list", args=["webhooks_app"])
    make_endpoint()
    run_sweep("default")
    assert HEALTHY in boss.get(url).text

    cause_problem(configure)

    assert detect_alerts(db_now(), db_now() - timedelta(hours=1), db_now())
    page = boss.get(url).text
    assert HEALTHY not in page
    assert headline in page
