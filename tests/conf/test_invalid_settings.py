"""A grid of every setting, with an invalid value, against the things that a project does.

The settings come from the `Settings` class, so a new one joins the grid by itself.
"""

import logging
import re
from dataclasses import fields
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.conf import settings as django_settings
from django.contrib.auth.models import Group, User
from django.core.management import get_commands, load_command_class
from django.core.management.base import CommandError, SystemCheckError
from django.db import transaction
from django.test import Client, TestCase, override_settings
from django.utils import timezone
from rest_framework.serializers import FileField, Serializer

from tests.support.api import rows
from tests.support.commands import run
from tests.support.connect.fixtures import table_names, tables
from tests.support.connect.model_events import connect, events, names
from tests.support.connect.models import Order, Scan, Tag
from tests.support.pages.portal_fixtures import _resolver
from tests.support.pipeline.fixtures import clock
from tests.support.pipeline.pulling import Consumer, numbers, send
from tests.support.providers.requests import NOW, REQUESTS
from webhooks_app import conf, emit, tasks
from webhooks_app.actions.jobs.runner import run_batch
from webhooks_app.connect import outbox
from webhooks_app.events import write_waiting_events
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.inbound import views
from webhooks_app.management.base import DatabaseCommand
from webhooks_app.models import Attempt, InboundEvent, Job, OutboxEntry

__all__ = ["_resolver", "clock", "table_names", "tables"]

pytestmark = pytest.mark.django_db

SETTINGS = [field.name for field in fields(conf.Settings)]
INVALID = object()
UNKNOWN_KEY = "REDACTT"
# Adding a name here lets one more mistake take a project's writes down. `docs/reference/settings.md` has the
# same list.
EMIT_SETTINGS = {
    "API_VERSION",
    "DATABASE",
    "EMIT_DATABASE",
    "MAX_BODY_BYTES",
    "OUTBOX_DATABASES",
    "QUEUE",
    "REQUIRE_ATOMIC",
    "TRACING",
    "VALIDATE_EVENTS",
    "WARN_BODY_BYTES",
}
SAVE_SETTINGS = EMIT_SETTINGS - {"DATABASE", "EMIT_DATABASE"}
SUBJECT_SETTINGS = {"SUBJECT_SEQUENCES"}


def override(**values):
    return override_settings(WEBHOOKS=django_settings.WEBHOOKS | values)


@pytest.fixture
def find_failing(monkeypatch):
    """Return a function that runs an operation with each mistake, and returns the settings that fail it.

    A failure must name the setting. Otherwise, the result must be the same as with valid settings, and no
    error about the setting may have been caught on the way.
    """
    raised = []
    monkeypatch.setattr(ConfigurationError, "__init__", lambda error, *_: raised.append(str(error)))

    def run_and_undo(operation):
        with transaction.atomic():
            try:
                return operation()
            finally:
                transaction.set_rollback(True)

    def find(operation):
        expected = run_and_undo(operation)
        failing = set()
        for name in (*SETTINGS, UNKNOWN_KEY):
            raised.clear()
            with override(**{name: INVALID}):
                try:
                    result = run_and_undo(operation)
                except ConfigurationError as error:
                    result = error
            if isinstance(result, ConfigurationError):
                assert f'WEBHOOKS["{name}"]' in str(result)
                failing.add(name)
            else:
                assert (name, result, raised) == (name, expected, [])
        return failing

    return find


@pytest.fixture
def find_read(monkeypatch):
    """Return a function that lists the settings which an operation reads while all are valid."""

    def find(operation):
        read = set()

        def record(settings, name):
            read.add(name)
            return object.__getattribute__(settings, name)

        with monkeypatch.context() as patch, transaction.atomic():
            patch.setattr(conf.Settings, "__getattribute__", record)
            operation()
            transaction.set_rollback(True)
        return read

    return find


def log_in(name, **flags):
    client = Client()
    client.force_login(User.objects.create(username=name, **flags))
    return client


@pytest.mark.parametrize(
    ("options", "additional"),
    [
        ({"tenant": "acme", "owner": ("order", 1)}, set()),
        ({"subject": "order 1"}, {"REQUIRE_TENANT", *SUBJECT_SETTINGS}),
        (
            {"tenant": "acme", "occurred_at": timezone.now() - timedelta(days=2)},
            {"RETENTION_DAYS", "TENANCY"},
        ),
    ],
)
def test_emit(find_failing, options, additional):
    def emit_order():
        emit("order.paid", {"total": 5}, **options)
        return events()

    assert find_failing(emit_order) == {*EMIT_SETTINGS, *additional, UNKNOWN_KEY}


def create_order(order, tag):
    Order.objects.create(name="second")


def add_tag(order, tag):
    order.tags.add(tag)


def delete_order(order, tag):
    Order.objects.get().delete()


@pytest.mark.parametrize(
    ("write", "related"), [(create_order, []), (add_tag, []), (add_tag, ["tags"]), (delete_order, [])]
)
def test_connected_write(tables, find_failing, write, related):
    """A change to a relation that `related` omits tolerates a serializer's errors, but not these."""
    order = Order.objects.create()
    tag = Tag.objects.create(name="new")
    connect(names("tags"), tenant=lambda _: "acme", related=related)

    def write_and_list_events():
        if write is add_tag and not related:
            order.save()
        write(order, tag)
        write_waiting_events("default")  # The test's transaction does not reach its commit.
        return events()

    assert find_failing(write_and_list_events) == {*SAVE_SETTINGS, UNKNOWN_KEY}


def test_event_that_is_written_after_the_commit_is_not_lost(tables, monkeypatch, find_failing):
    monkeypatch.setattr(outbox, "writes_after_commit", lambda using: True)
    connect(str, tenant=lambda _: "acme", subject="name")

    def save():
        with TestCase.captureOnCommitCallbacks() as callbacks:
            Order.objects.create(name="first")
            write_waiting_events("default")
        for callback in callbacks:
            try:
                callback()
            except ConfigurationError:
                return "The row was committed without its event."
        return [event_type for event_type, _ in events()]

    assert find_failing(save) == {*SAVE_SETTINGS, *SUBJECT_SETTINGS, "DATABASE", UNKNOWN_KEY}


def test_event_never_has_a_url_without_its_host(tables, settings):
    class ScanSerializer(Serializer):
        file = FileField()

    settings.WEBHOOKS = settings.WEBHOOKS | {"SITE_URL": "www.example.com"}
    connect(ScanSerializer, Scan)
    with pytest.raises(ConfigurationError, match="SITE_URL"):
        Scan.objects.create(file="scan.pdf")
    assert not Scan.objects.exists()


@pytest.mark.parametrize(
    "page", ["", *(pytest.param(page, marks=pytest.mark.slow) for page in ("auth/group/", "auth/group/add/"))]
)
def test_no_setting_breaks_the_admin_of_the_project(find_failing, page):
    client = log_in("root", is_staff=True, is_superuser=True)
    assert client.get(f"/admin/{page}").status_code == 200
    assert find_failing(lambda: client.get(f"/admin/{page}").status_code) == set()
    with override_settings(WEBHOOKS=["not a dict"]):
        assert client.get(f"/admin/{page}").status_code == 200


@pytest.mark.slow
def test_no_setting_breaks_a_write_without_an_event(tables, find_failing):
    connect(str)
    client = log_in("root", is_staff=True, is_superuser=True)

    def add_and_delete_group():
        added = client.post("/admin/auth/group/add/", {"name": "Sales"})
        deleted = client.post(f"/admin/auth/group/{Group.objects.get().pk}/delete/", {"post": "yes"})
        return added.status_code, deleted.status_code

    assert find_failing(add_and_delete_group) == set()


@pytest.mark.slow
@pytest.mark.parametrize("page", ["", "add/", "events/", "security/", "{id}/", "{id}/settings/"])
def test_portal(find_failing, find_read, page):
    client = log_in("jo@acme")
    path = "/portal/" + page.format(id=rows.endpoint(tenant_id="acme").public_id)
    assert client.get(path).status_code == 200

    def open_page():
        return client.get(path).status_code

    failing = find_failing(open_page)
    assert failing >= {"ACTOR_RESOLVER", "PORTAL_CSP", UNKNOWN_KEY}
    assert failing <= {*find_read(open_page), UNKNOWN_KEY}
    assert "HEARTBEAT_SECRET_URL" not in failing


def test_webhook_of_a_provider(settings, monkeypatch, find_failing):
    request = REQUESTS["stripe"]
    settings.WEBHOOKS = settings.WEBHOOKS | {"INBOUND_SECRETS": {"stripe": request.secret}}
    monkeypatch.setattr(views, "now", lambda: float(NOW))

    def post():
        response = Client().post(
            "/webhooks/in/stripe/", request.body, "application/json", headers=request.headers
        )
        return response.status_code, InboundEvent.objects.get().type

    expected = {"DATABASE", "INBOUND_MAX_BODY_BYTES", "INBOUND_SECRETS", UNKNOWN_KEY}
    assert find_failing(post) == expected


def test_provider_that_signs_the_url_needs_the_site_url(settings):
    settings.WEBHOOKS = settings.WEBHOOKS | {"INBOUND_SECRETS": {"twilio": "k"}, "SITE_URL": "example.com"}
    with pytest.raises(ConfigurationError, match="SITE_URL"):
        Client().post("/webhooks/in/twilio/")


@pytest.mark.parametrize("name", ["REDACT", "MAX_TEXT_BYTES"])
def test_pull_that_needs_an_invalid_setting_costs_no_attempt(settings, clock, name):
    settings.WEBHOOKS = settings.WEBHOOKS | {"PULL_ENDPOINTS": True}
    consumer = Consumer()
    send(1)
    with override(**{name: INVALID}):
        response = consumer.api.post(f"{consumer.path}/pull", {})
    assert (response.status_code, response.json()["code"]) == (500, "misconfigured")
    assert not Attempt.objects.exists()
    clock.advance(seconds=10)
    with override(HEARTBEAT_SECRET_URL="http://monitor.example/"):
        assert numbers(consumer.pull()) == [1]


def test_inline_queue_leaves_its_work_pending(django_capture_on_commit_callbacks):
    rows.endpoint(tenant_id="acme")
    with override(QUEUE="inline", REDACT=INVALID), django_capture_on_commit_callbacks(execute=True):
        emit("order.paid", {}, tenant="acme")
    assert list(OutboxEntry.objects.values_list("dispatched_at", "failures")) == [(None, 0)]


def test_job_does_not_fail_in_a_web_process():
    job = rows.job(rows.endpoint(tenant_id="acme"))
    with override(EVENT_CLASSES=INVALID), pytest.raises(ConfigurationError, match="EVENT_CLASSES"):
        run_batch(job.pk)
    assert Job.objects.get().state == job.state


@pytest.mark.parametrize("silenced", [[], ["webhooks_app.E001"]])
def test_workers_do_not_start(settings, silenced):
    settings.SILENCED_SYSTEM_CHECKS = silenced
    queues = SimpleNamespace(consume_from={"webhooks": None})
    celery_worker = SimpleNamespace(app=SimpleNamespace(amqp=SimpleNamespace(queues=queues)))
    for name in (*SETTINGS, UNKNOWN_KEY):
        with override(**{name: INVALID}):
            assert f'WEBHOOKS["{name}"]' in run("webhooks_run", "--once", "--skip-checks").fault
            with pytest.raises(SystemExit, match=name):
                tasks.check_worker_at_startup(celery_worker)
            for task in (tasks.tick, tasks.run_jobs, tasks.prune, tasks.alert):
                with pytest.raises(ConfigurationError, match=name):
                    task()


def test_commands_stop_with_or_without_the_checks(settings, tmp_path):
    settings.WEBHOOKS = settings.WEBHOOKS | {"SENDER_THREADS": "8"}
    message = 'WEBHOOKS["SENDER_THREADS"]: must be a whole number'
    commands = [
        load_command_class(app, name) for name, app in get_commands().items() if app == "webhooks_app"
    ]
    for command in (command for command in commands if isinstance(command, DatabaseCommand)):
        options = {"force_color": False, "no_color": False}
        with pytest.raises(SystemCheckError, match=r"E001.*SENDER_THREADS"):
            command.execute(skip_checks=False, **options)
        with pytest.raises(CommandError, match=re.escape(message)):
            command.execute(skip_checks=True, **options)
    assert message in run("webhooks_schemas", "lock", str(tmp_path / "lock.json")).fault
    settings.SILENCED_SYSTEM_CHECKS = ["webhooks_app.E001"]
    assert message in run("webhooks_prune", skip_checks=False).fault


@pytest.mark.slow
def test_doctor_names_the_setting():
    for name in (*SETTINGS, UNKNOWN_KEY):
        with override(**{name: INVALID}):
            doctor = run("webhooks_doctor")
        assert f'FAIL  settings: WEBHOOKS["{name}"]' in doctor.out
        assert doctor.code == 1


def test_each_mistake_is_logged_once_without_its_value(caplog):
    with override(HEARTBEAT_SECRET_URL="http://monitor.example/S3CRET", SENDER_THREADS="8"):
        for _ in range(3):
            emit("order.paid", {}, tenant="acme")
    logged = [(record.levelno, record.getMessage().partition(":")[0]) for record in caplog.records]
    assert logged == [
        (logging.ERROR, 'WEBHOOKS["HEARTBEAT_SECRET_URL"]'),
        (logging.ERROR, 'WEBHOOKS["SENDER_THREADS"]'),
    ]
    assert "S3CRET" not in caplog.text
