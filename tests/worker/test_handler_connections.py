"""Handlers reuse database connections as requests do, and no other state passes between events."""

import threading
from contextvars import ContextVar

import pytest
from django.db import connection, connections
from django.utils import timezone, translation

from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.inbound import webhook_handler
from webhooks_app.models import InboundEvent
from webhooks_app.worker.inbound import InboundThreads

pytestmark = [pytest.mark.pg, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def configure_database(monkeypatch):
    """Return a function that changes the settings of new threads' connections."""

    def configure(**values):
        monkeypatch.setitem(connections.settings, "default", {**connections.settings["default"], **values})

    return configure


def handle_in_turn(handler, count, *, between=lambda: None):
    """Let a worker handle events one after the other."""
    webhook_handler("stripe")(handler)
    threads = InboundThreads(interval=0.05)
    try:
        for number in range(count):
            InboundEvent.objects.create(provider="stripe", event_id=str(number), body=b"{}")
            wait_for(lambda: not InboundEvent.objects.filter(state="pending").exists())
            wait_for(lambda: all(thread.name != "webhooks-handler" for thread in threading.enumerate()))
            between()
    finally:
        threads.stop()
        assert threads.join(TIMEOUT_SECONDS)
    assert set(InboundEvent.objects.values_list("state", "attempts")) == {("processed", 1)}


def query(sql, *values):
    with connection.cursor() as cursor:
        cursor.execute(sql, values)
        return cursor.fetchone()[0]


@pytest.mark.parametrize(
    ("values", "session_count"),
    [
        ({"CONN_MAX_AGE": 0}, 3),
        ({"CONN_MAX_AGE": 0.001}, 3),
        ({"CONN_MAX_AGE": 600}, 1),
        ({"CONN_MAX_AGE": None}, 1),
        ({"OPTIONS": {"pool": True}}, 1),
        ({"OPTIONS": {"pool": {"reset": print}}}, 3),
    ],
)
def test_connections_are_reused_as_configured(configure_database, values, session_count):
    configure_database(**values)
    sessions = set()
    handle_in_turn(lambda webhook: sessions.add(query("SELECT pg_backend_pid()")), 3)
    assert len(sessions) == session_count
    wait_for(lambda: not query("SELECT count(*) FROM pg_stat_activity WHERE pid = ANY(%s)", list(sessions)))


def test_lost_connection_costs_no_attempt(configure_database):
    configure_database(CONN_MAX_AGE=None)
    sessions = []
    handle_in_turn(
        lambda webhook: sessions.append(query("SELECT pg_backend_pid()")),
        2,
        between=lambda: query("SELECT pg_terminate_backend(%s, 10000)", sessions[-1]),
    )
    assert len(set(sessions)) == 2


def test_one_events_state_does_not_reach_the_next(configure_database, monkeypatch):
    configure_database(CONN_MAX_AGE=None)
    # These are the members of django-tenants' backend.
    backend = type(connections["default"])
    monkeypatch.setattr(backend, "schema_name", "public", raising=False)
    monkeypatch.setattr(
        backend, "set_schema_to_public", lambda self: setattr(self, "schema_name", "public"), raising=False
    )
    variable = ContextVar("customer", default=None)
    local = threading.local()
    seen = []

    def handle(webhook):
        language_and_zone = translation.get_language(), timezone.get_current_timezone_name()
        seen.append((*language_and_zone, variable.get(), vars(local).copy(), connection.schema_name))
        translation.activate("de")
        timezone.activate("Asia/Tokyo")
        variable.set("acme")
        local.customer = "acme"
        connection.schema_name = "acme"

    handle_in_turn(handle, 2)
    assert seen == [("en-us", "UTC", None, {}, "public")] * 2
