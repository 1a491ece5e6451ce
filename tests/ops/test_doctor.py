"""The doctor reports each problem with a fix, and one failing check does not hide the others."""

import base64
import os
import re
import socket
import threading
import time
from collections.abc import Iterable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from django.db import OperationalError, connection, connections
from django.db.migrations.executor import MigrationExecutor
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, leased, make_delivery, make_endpoint, make_event
from tests.support.api.rows import subscription
from tests.support.commands import run
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.conf.definition import Settings
from webhooks_app.db import transactions
from webhooks_app.models import (
    EndpointSecret,
    EndpointState,
    InboundEvent,
    Job,
    OutboxEntry,
    PipelineLock,
    RateBucket,
)
from webhooks_app.net import guard
from webhooks_app.ops.doctor import Finding, Level, database, environment, flow, run_check, run_diagnostics
from webhooks_app.pipeline import publisher
from webhooks_app.runtime.ids import new_id

pytestmark = pytest.mark.django_db

OTHER_KEY = base64.b64encode(bytes(32)).decode()


@pytest.fixture(autouse=True)
def healthy(network: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A healthy installation: DNS works, the periodic sweep has run and loopback is blocked."""
    network(STATIC_HOSTS={}, ALLOW_NETWORKS=[])
    monkeypatch.setattr(guard, "look_up", lambda host, timeout: ("93.184.216.34",))
    monkeypatch.setattr(environment, "BROKER_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    PipelineLock.objects.create(name="tick", value=int(time.time()))


def findings_for(subject: str) -> list[Finding]:
    """Return the findings about one subject."""
    return [finding for finding in run_diagnostics() if finding.subject == subject]


def worst(subject: str) -> Finding:
    """Return the only finding about a subject that is not OK."""
    (finding,) = [finding for finding in findings_for(subject) if finding.level is not Level.OK]
    return finding


def test_unreachable_proxy(network):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        network(PROXY_URL=f"http://127.0.0.1:{closed.getsockname()[1]}")
        assert "PROXY_URL" in worst("proxy").message


def test_a_healthy_installation():
    make_endpoint()
    findings = list(run_diagnostics())
    assert {finding.level for finding in findings} == {Level.OK}
    subjects = ["settings", "database default", "broker", "master keys", "clock"]
    subjects += ["transport", "DNS", "SSRF protection"]
    subjects += ["outbox default", "periodic sweep", "deliveries", "jobs", "disk space", "endpoints"]
    assert list(dict.fromkeys(finding.subject for finding in findings)) == subjects


def test_command_prints_findings_and_exits_with_zero():
    make_endpoint()
    ran = run("webhooks_doctor")
    assert ran.code == 0
    assert all(line.startswith("ok    ") for line in ran.out.splitlines())
    assert "all migrations are applied" in ran.out


@pytest.mark.parametrize("last_run", [0, 1_000_000])
@pytest.mark.parametrize(("queue", "eager"), [("inline", False), ("celery", True)])
def test_inline_delivery_needs_no_scheduler(network, settings, queue, eager, last_run):
    network(QUEUE=queue)
    settings.CELERY_TASK_ALWAYS_EAGER = eager
    PipelineLock.objects.update(value=last_run)
    ran = run("webhooks_doctor")
    assert ran.code == 0
    expected = "ok    periodic sweep: events are sent on commit; run 'manage.py webhooks_run' for retries"
    assert expected in ran.out


def test_polling_mode_does_not_suggest_celery(network):
    network(QUEUE="poll")
    PipelineLock.objects.all().delete()
    finding = worst("periodic sweep")
    assert (finding.level, finding.fix) == (Level.FAILED, "Run 'manage.py webhooks_run'.")


def test_command_fails_and_suggests_a_fix(network):
    network(QUEUE="celery")
    PipelineLock.objects.all().delete()
    ran = run("webhooks_doctor")
    assert ran.code == 1
    assert (
        "FAIL  periodic sweep: no worker has run it yet\n"
        "      -> Run 'celery -A yourproject worker -Q webhooks'" in ran.out
    )
    assert "1 of the checks failed" in ran.fault


def test_invalid_settings_skip_the_other_checks(network):
    network(SPEED="fast")
    first, *_, last = run_diagnostics()
    assert (first.level, first.subject) == (Level.FAILED, "settings")
    assert "SPEED" in first.message
    assert last.level is Level.SKIPPED


def test_missing_master_keys_do_not_skip_the_other_checks(network):
    network(MASTER_KEYS=[])
    assert worst("settings").level is Level.FAILED
    assert findings_for("periodic sweep")


def test_unreachable_database(monkeypatch):
    def refuse() -> None:
        raise OperationalError("password of pr0d refused")

    monkeypatch.setattr(connection, "ensure_connection", refuse)
    finding = worst("database default")
    assert (finding.level, finding.message) == (Level.FAILED, "cannot be reached (OperationalError)")


def test_database_error_does_not_stop_later_checks(replace_db_now):
    def fail(alias: str) -> None:
        raise OperationalError

    replace_db_now(fail)
    assert worst("clock").level is Level.SKIPPED
    assert findings_for("SSRF protection")[0].level is Level.OK


def test_missing_migrations(monkeypatch):
    real = MigrationExecutor.migration_plan

    def everything(self: MigrationExecutor, targets: Any, clean_start: bool = False) -> Any:
        return real(self, targets, clean_start=True)

    monkeypatch.setattr(MigrationExecutor, "migration_plan", everything)
    finding = worst("database default")
    assert "initial_squashed_0038" in finding.message
    assert "migrate --database default" in finding.fix


def test_a_missing_table(monkeypatch):
    real = connection.introspection.table_names
    kept = [name for name in real() if name != OutboxEntry._meta.db_table]
    monkeypatch.setattr(connection.introspection, "table_names", lambda *_: kept)
    finding = worst("database default")
    assert finding.level is Level.FAILED
    assert finding.message == f"tables are missing: {OutboxEntry._meta.db_table}"


@pytest.mark.django_db(databases=["default", "second"])
def test_every_outbox_database_is_checked(network):
    network(OUTBOX_DATABASES=["default", "second"])
    assert len(findings_for("database second")) == len(findings_for("database default"))
    assert findings_for("outbox second")


def levels(findings: Iterable[Finding]) -> list[Level]:
    """Return the levels of the findings that are not OK."""
    return [finding.level for finding in findings if finding.level is not Level.OK]


@pytest.mark.parametrize(
    ("version", "isolation", "replica", "bad"),
    [
        ((15, 0), "read committed", False, []),
        ((18, 1), "repeatable read", False, [Level.WARNING]),
        ((15, 0), "read committed", True, [Level.FAILED]),
    ],
)
def test_postgresql_problems(version, isolation, replica, bad):
    assert levels(database.check_postgresql("database", version, isolation, replica=replica)) == bad


@pytest.mark.parametrize(
    ("version", "journal", "mode", "bad"),
    [
        ((3, 37, 0), "wal", "IMMEDIATE", []),
        ((3, 40, 0), "memory", "exclusive", []),
        ((3, 40, 0), "delete", "None", [Level.WARNING, Level.WARNING]),
    ],
)
def test_sqlite_problems(version, journal, mode, bad):
    assert levels(database.check_sqlite("database", version, journal, mode)) == bad


def test_unsupported_database():
    (finding,) = database._report_unsupported("database", SimpleNamespace(vendor="mysql"))
    assert (finding.level, finding.message) == (Level.FAILED, "mysql is not supported")


def test_reachable_broker(network):
    network(QUEUE="celery")
    assert findings_for("broker")[0].message == "reachable"


CHANNEL_RETRY = "broker_channel_error_retry"
MAX_RETRIES = "broker_connection_max_retries"


@pytest.mark.parametrize(
    ("queue", "url", "options", "missing"),
    [
        ("celery", "redis://", {}, [MAX_RETRIES, CHANNEL_RETRY]),
        ("celery", "sentinel://", {MAX_RETRIES: None}, [CHANNEL_RETRY]),
        ("celery", "redis://", {CHANNEL_RETRY: True, MAX_RETRIES: 0}, [MAX_RETRIES]),
        ("celery", "redis://", {CHANNEL_RETRY: True, MAX_RETRIES: None}, []),
        ("celery", "amqp://", {}, [MAX_RETRIES]),
        ("celery", "amqp://", {MAX_RETRIES: None}, []),
        ("celery", "redis://", {"broker_connection_retry": False}, []),
        ("celery", "redis://", {"task_always_eager": True}, []),
        ("celery", "memory://", {}, []),
        ("poll", "redis://", {}, []),
        ("notify", "redis://", {}, []),
        ("inline", "redis://", {}, []),
    ],
)
def test_celery_settings_that_let_a_worker_exit(network, settings, monkeypatch, queue, url, options, missing):
    network(QUEUE=queue)
    monkeypatch.setenv("CELERY_BROKER_URL", url)
    monkeypatch.setattr(publisher, "ping", lambda timeout: None)
    for name, value in options.items():
        setattr(settings, f"CELERY_{name.upper()}", value)
    problems = [finding for finding in environment.check_broker() if finding.level is not Level.OK]
    assert [finding.level for finding in problems] == [Level.WARNING] * bool(missing)
    assert [name for finding in problems for name in re.findall(r"broker_\w+", finding.fix)] == missing


def test_unreachable_broker(network, monkeypatch):
    network(QUEUE="celery")
    monkeypatch.setenv("CELERY_BROKER_URL", "redis://:pr0d@127.0.0.1:1/0")
    finding = worst("broker")
    assert "cannot be reached" in finding.message
    assert "pr0d" not in str(finding)


def test_a_broker_whose_transport_cannot_be_imported(network, monkeypatch):
    network(QUEUE="celery")

    def ping(seconds):
        raise ModuleNotFoundError("No module named 'packaging'", name="packaging")

    monkeypatch.setattr(publisher, "ping", ping)
    finding = worst("broker")
    assert "needs the package packaging" in finding.message
    assert finding.fix == "Run: pip install packaging"


def test_unresponsive_broker_times_out(network, monkeypatch):
    network(QUEUE="celery")
    monkeypatch.setattr(environment, "BROKER_TIMEOUT_SECONDS", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        monkeypatch.setenv("CELERY_BROKER_URL", f"amqp://127.0.0.1:{frozen.getsockname()[1]}//")
        started = time.monotonic()
        assert worst("broker").level is Level.FAILED
        assert time.monotonic() - started < 30


def test_hanging_ping_times_out(network, monkeypatch):
    network(QUEUE="celery")
    monkeypatch.setattr(environment, "BROKER_TIMEOUT_SECONDS", 0.05)
    release = threading.Event()
    monkeypatch.setattr(publisher, "ping", lambda timeout: release.wait(60))
    finding = worst("broker")
    release.set()
    assert "did not respond" in finding.message


@pytest.mark.parametrize("header", [True, False])
def test_missing_master_key(network, header):
    network(STATIC_HOSTS={"*.customer.com": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])
    row = make_endpoint(headers=[{"name": "X-Key", "value": "x", "secret": True}])
    make_endpoint()
    if header:
        EndpointSecret.objects.all().delete()
    assert "sampled values can be decrypted" in findings_for("master keys")[0].message
    network(MASTER_KEYS=[OTHER_KEY])
    finding = worst("master keys")
    assert finding.level is Level.FAILED
    assert (row.public_id in finding.message) == header
    assert "MASTER_KEYS" in finding.fix


@pytest.mark.parametrize(
    ("seconds", "level"), [(1, Level.OK), (-1, Level.OK), (-9, Level.WARNING), (300, Level.FAILED)]
)
def test_clock_skew(monkeypatch, seconds, level):
    monkeypatch.setattr(transactions, "translate", lambda timestamp: timestamp + timedelta(seconds=seconds))
    (finding,) = findings_for("clock")
    assert finding.level is level


def test_dns_timeout(monkeypatch):
    def fail(host: str, timeout: float) -> None:
        raise guard.ResolutionError("dns_timeout")

    make_endpoint()
    monkeypatch.setattr(guard, "look_up", fail)
    finding = worst("DNS")
    assert (finding.level, finding.message) == (
        Level.WARNING,
        "hooks.customer.com cannot be resolved (dns_timeout)",
    )


def test_nothing_is_looked_up_without_an_endpoint(monkeypatch):
    hosts = []
    monkeypatch.setattr(guard, "look_up", lambda host, timeout: hosts.append(host))
    assert [finding.level for finding in findings_for("DNS")] == [Level.SKIPPED]
    assert run("webhooks_doctor").code == 0
    assert hosts == []


def test_dns_check_uses_the_newest_endpoint(monkeypatch):
    make_endpoint(url="https://old.receiver.com/")
    make_endpoint(url="https://new.receiver.com/T0P?token=S3CRET")
    assert findings_for("DNS")[0].message == "new.receiver.com resolves to 1 address"


@pytest.mark.parametrize("debug", [False, True])
def test_blocked_loopback_names_the_setting_with_debug(settings, debug):
    settings.DEBUG = debug
    [finding] = findings_for("SSRF protection")
    assert (finding.level, "DEV_RECEIVERS" in finding.message) == (Level.OK, debug)


def test_loopback_is_allowed_only_in_development(network):
    network(ALLOW_NETWORKS=["127.0.0.0/8"])
    assert worst("SSRF protection").level is Level.WARNING
    network(TESTING=False)
    assert [finding.level for finding in findings_for("SSRF protection")] == [Level.OK]


@pytest.mark.parametrize(("age", "level"), [(1, Level.OK), (60, Level.WARNING), (600, Level.FAILED)])
def test_outbox_delay(age, level):
    make_event(age=timedelta(seconds=age))
    make_event(age=timedelta(days=1))
    newest = OutboxEntry.objects.latest("recorded_at")
    OutboxEntry.objects.filter(pk=newest.pk).update(dispatched_at=None)
    assert findings_for("outbox default")[0].level is level


def test_quarantined_events():
    event = make_event(age=timedelta(days=1))
    OutboxEntry.objects.update(dispatched_at=None, set_aside_at=timezone.now())
    finding = worst("outbox default")
    assert finding.level is Level.FAILED
    assert event.public_id in finding.message


@pytest.mark.parametrize(("age", "level"), [(1, Level.OK), (60, Level.WARNING)])
def test_a_delivery_that_is_overdue(age, level):
    row, resting = make_endpoint(), make_endpoint()
    EndpointState.objects.filter(pk=resting.pk).update(paused_at=timezone.now())
    now = timezone.now()
    for endpoint, ago in ((row, 0), (row, age), (resting, 9_000)):
        make_delivery(endpoint, due_at=now - timedelta(seconds=ago))
    make_delivery(row, due_at=now - timedelta(seconds=800), **leased())
    make_delivery(row, due_at=now + timedelta(hours=1))
    (finding,) = findings_for("deliveries")
    assert finding.level is level
    assert row.public_id in finding.message
    assert 0 <= int(re.search(r"due for (\d+) s", finding.message)[1]) - age < 30


def test_a_rate_limit_that_holds_deliveries_back_is_named():
    row = make_endpoint()
    now = timezone.now()
    make_delivery(row, due_at=now - timedelta(minutes=1))
    RateBucket.objects.create(key="host:hooks.customer.com", tokens=0, updated_at=now + timedelta(minutes=1))
    finding = worst("deliveries")
    assert "because of the host rate limit" in finding.message
    assert "HOST_RATE_LIMIT" in finding.fix


def test_unproven_endpoint_does_not_hide_overdue_deliveries():
    never, row = make_endpoint(), make_endpoint()
    EndpointState.objects.filter(pk=never.pk).update(retried=3)
    now = timezone.now()
    make_delivery(never, due_at=now - timedelta(minutes=10))
    assert [finding.level for finding in findings_for("deliveries")] == [Level.OK]
    assert never.public_id in findings_for("endpoints")[-1].message
    make_delivery(row, due_at=now - timedelta(minutes=1))
    assert row.public_id in worst("deliveries").message


def test_nothing_is_overdue():
    make_delivery(make_endpoint(), state="delivered")
    assert [finding.level for finding in findings_for("deliveries")] == [Level.OK]


def test_stale_periodic_sweep():
    PipelineLock.objects.update(value=int(time.time()) - 3600)
    assert worst("periodic sweep").level is Level.FAILED


def make_job(*, age: float, **values: Any) -> Job:
    started = timezone.now() - timedelta(minutes=age)
    return Job.objects.create(public_id=new_id("job"), kind=Job.Kind.RECOVER, created_at=started, **values)


@pytest.mark.parametrize(
    ("ages", "level"),
    [
        ({"age": 1}, Level.OK),
        ({"age": 4}, Level.FAILED),
        ({"age": 10, "state": "running", "claimed": 1}, Level.OK),
        ({"age": 60, "state": "running", "claimed": 4}, Level.FAILED),
        ({"age": 60, "state": "succeeded"}, Level.OK),
    ],
)
def test_stalled_job(ages, level, network):
    network(QUEUE="celery", BULK_QUEUE_NAME="webhooks.bulk")
    values = dict(ages)
    claimed = values.pop("claimed", None)
    moved = claimed and timezone.now() - timedelta(minutes=claimed)
    make_job(**values, claimed_until=moved)
    (finding,) = findings_for("jobs")
    assert finding.level is level
    assert ("webhooks.bulk" in finding.fix) == (level is Level.FAILED)


@pytest.mark.parametrize(
    ("state", "columns"), [("succeeded", ["finished_at"]), ("running", ["claimed_until", "progress_at"])]
)
def test_progress_on_another_job_of_the_owner_counts(state, columns):
    make_job(age=60)
    make_job(age=50, state=state, **dict.fromkeys(columns, timezone.now()))
    assert [finding.level for finding in findings_for("jobs")] == [Level.OK]


def test_job_that_is_claimed_again_and_again_without_progress():
    now = timezone.now()
    make_job(age=60, state="running", claimed_until=now, progress_at=now, tenant_id="other")
    stuck = make_job(age=16, state="running", claimed_until=now, tenant_id="acme")
    finding = worst("jobs")
    assert (finding.level, finding.since) == (Level.FAILED, stuck.created_at)
    assert stuck.public_id in finding.message


@pytest.mark.parametrize(("age", "level"), [(1, Level.OK), (60, Level.WARNING)])
def test_overdue_inbound_events(age, level, network):
    assert not findings_for("inbound webhooks"), "no provider is expected"
    network(INBOUND_SECRETS={"stripe": "whsec_x"})
    assert [finding.level for finding in findings_for("inbound webhooks")] == [Level.OK]
    due = timezone.now() - timedelta(seconds=age)
    InboundEvent.objects.create(provider="stripe", event_id="evt_1", next_at=due)
    assert [finding.level for finding in findings_for("inbound webhooks")] == [level]


@pytest.mark.parametrize(
    ("age", "error", "level"), [(0, "", Level.OK), (0, "timeout", Level.WARNING), (60, "", Level.FAILED)]
)
def test_topics(age, error, level, network):
    row = subscription()
    assert not findings_for("topics"), "none are to be read"
    network(TOPIC_SOURCES=["redis"])
    type(row).objects.update(error=error, next_at=timezone.now() - timedelta(seconds=age))
    assert [finding.level for finding in findings_for("topics")] == [level]


def test_automatically_disabled_endpoints():
    row = make_endpoint()
    disable(OPERATOR, make_endpoint())
    disable(OPERATOR, row, reason="failing")
    finding = worst("endpoints")
    assert finding.level is Level.WARNING
    assert row.public_id in finding.message


def test_exception_in_a_check_is_reported_as_a_finding(monkeypatch):
    def fail() -> None:
        raise RuntimeError("S3CRET")

    monkeypatch.setattr(environment, "get_net_options", fail)
    assert [finding.level for finding in run_diagnostics()].count(Level.FAILED) == 3
    assert "S3CRET" not in str(list(run_diagnostics()))


@pytest.mark.django_db(databases=["default", "second"])
def test_unreadable_outbox_does_not_hide_the_quarantined_events_of_another(monkeypatch):
    def fail(*_):
        raise OperationalError

    monkeypatch.setattr(Settings, "database_aliases", ("second", "default"))
    make_event()
    OutboxEntry.objects.update(dispatched_at=None, set_aside_at=timezone.now())
    with connections["second"].execute_wrapper(fail):
        levels = {finding.subject: finding.level for finding in run_check("outbox", flow.check_quarantine)}
    assert levels == {"outbox second": Level.SKIPPED, "outbox default": Level.FAILED}


def test_disk_space_follows_the_tables():
    def read_megabytes():
        [message] = [finding.message for finding in run_diagnostics() if finding.subject == "disk space"]
        return float(re.search(r"([\d.]+) MB", message)[1])

    before = read_megabytes()
    InboundEvent.objects.create(provider="stripe", event_id="1", type="a", body=os.urandom(30_000_000))
    assert 20 < read_megabytes() - before < 35
