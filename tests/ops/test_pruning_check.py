"""The doctor reports pruning that is late or stalled, and stays quiet for other legitimate schedules."""

from datetime import timedelta

import pytest
from celery.schedules import crontab
from django.core.management import call_command

from tests.celeryapp import app
from tests.support.actions.builders import make_delivery, make_endpoint, make_event
from tests.support.pipeline.fixtures import Clock
from webhooks_app import tasks
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db import pruning_state, transactions
from webhooks_app.models import Delivery, Event, PipelineLock, Tenant
from webhooks_app.ops.doctor.pruning import check_pruning, get_pruning_age

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    moved = Clock()
    monkeypatch.setattr(transactions, "translate", moved)
    return moved


def level():
    return next((str(finding.level) for finding in check_pruning()), None)


def now():
    return transactions.db_now("default")


@pytest.mark.parametrize(
    ("age", "expected"),
    [
        (timedelta(hours=5), None),
        (29 * DAY, "warning"),
        (30 * DAY + timedelta(minutes=10), "warning"),
        (30 * DAY + timedelta(minutes=16), "failed"),
        (400 * DAY, "failed"),
    ],
)
def test_never_run(age, expected):
    assert level() is None
    make_event(age=age)
    assert level() == expected
    assert get_pruning_age(now()) is None


def test_longer_retention_of_a_tenant_is_respected():
    Tenant.objects.create(id="long", retention_days=365)
    make_event(age=100 * DAY, tenant_id="long")
    assert level() == "warning"
    make_event(age=31 * DAY)
    assert level() == "failed"


@pytest.mark.parametrize("values", [{"QUEUE": "inline"}, {"PRUNE_EXPECTED_HOURS": 0}])
def test_projects_without_pruning_are_not_checked(configure, values):
    make_event(age=400 * DAY)
    configure(**values)
    assert level() is None


def test_missing_beat(clock, django_assert_max_num_queries):
    tasks.prune()
    clock.advance(minutes=74)
    assert level() == "ok"
    clock.advance(minutes=2)
    with django_assert_max_num_queries(2):
        (finding,) = check_pruning()
    assert finding.level == "failed"
    assert "beat" in finding.message
    assert "PRUNE_EXPECTED_HOURS" in finding.fix
    assert round((now() - finding.since).total_seconds()) == 16 * 60
    assert round(get_pruning_age(now()).total_seconds()) == 76 * 60
    tasks.prune()
    assert level() == "ok"


def test_manual_run_does_not_hide_a_missing_beat(clock):
    tasks.prune()
    clock.advance(hours=5)
    call_command("webhooks_prune")
    assert level() == "ok"
    clock.advance(minutes=76)
    assert level() == "failed"


@pytest.mark.parametrize("kind", ["seconds", "timedelta", "crontab"])
def test_longer_beat_schedule_is_followed(clock, monkeypatch, kind):
    earlier = app.now() - timedelta(minutes=1)
    schedules = {"seconds": 86_400, "timedelta": DAY, "crontab": crontab(earlier.minute, earlier.hour)}
    monkeypatch.setitem(app.conf.beat_schedule["webhooks-prune"], "schedule", schedules[kind])
    tasks.prune()
    clock.advance(hours=22)
    assert level() == "ok"
    clock.advance(hours=4)
    assert level() == "failed"


def test_cron_needs_no_setting(clock):
    make_event(age=30 * DAY - timedelta(minutes=1))
    call_command("webhooks_prune")
    levels = []
    for days in (1, 6, 2):
        clock.advance(days=days)
        levels.append(level())
    assert levels == ["ok", "warning", "failed"]


def test_setting_replaces_the_detected_schedule(clock, configure):
    tasks.prune()
    configure(PRUNE_EXPECTED_HOURS=720)
    clock.advance(days=30)
    assert level() == "ok"
    clock.advance(minutes=16)
    assert level() == "failed"


def test_run_without_a_recorded_time_causes_no_alarm(clock):
    make_event(age=30 * DAY + timedelta(hours=23))
    PipelineLock.objects.create(name="prune")
    assert level() is None
    clock.advance(days=8)
    assert level() == "failed"


@pytest.mark.parametrize("reason", ["finished delivery", "pending delivery", "backdated"])
def test_old_event_that_the_last_run_had_to_keep_causes_no_alarm_after_an_upgrade(reason):
    event = make_event(age=42 * DAY)
    if reason == "backdated":
        prune(now=now() - 20 * DAY)
        Event.objects.update(recorded_at=now())
    else:
        # A recovery created this delivery long after its event.
        make_delivery(make_endpoint(), event, state="delivered", finished_at=now() - 28 * DAY)
        if reason == "pending delivery":
            Delivery.objects.update(state="pending", finished_at=None, created_at=now())
            PipelineLock.objects.create(name="prune")
        else:
            prune()
    PipelineLock.objects.filter(name__startswith="prune:").delete()  # Releases before 0.4.0 have none.
    assert Event.objects.exists()
    assert level() is None


def test_new_requests_do_not_hide_a_stalled_run(clock):
    pruning_state.request_run()
    clock.advance(minutes=14)
    assert level() == "ok"
    clock.advance(minutes=2)
    pruning_state.request_run()
    assert level() == "failed"


def test_long_run_is_healthy_while_it_moves(clock):
    for _ in range(5):
        make_event(age=40 * DAY)
    pruning_state.request_run()
    for _ in range(5):
        assert not prune(batch=1, max_seconds=0).finished
        clock.advance(minutes=14)
        assert level() == "ok"
    assert prune().finished
    assert pruning_state.load_state().pending_since is None


def test_progress_of_other_steps_does_not_hide_an_error(clock):
    make_event(age=40 * DAY)
    Event.objects.update(outbox_alias="removed")
    levels = []
    for _ in range(3):
        with pytest.raises(Exception, match="removed"):
            tasks.prune()
        levels.append(level())
        clock.advance(minutes=8)
    assert levels == ["warning", "warning", "failed"]
    Event.objects.update(outbox_alias="default")
    tasks.prune()
    assert level() == "ok"
