"""Pulls prepare statements only on connections that keep them."""

from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from django.db import connection

from scripts.services import PgBouncer
from tests.support.pipeline.driving import committed
from tests.support.pipeline.pulling import Consumer, send
from tests.support.plugins.servers import requires
from webhooks_app.db import batching

pytestmark = [pytest.mark.pg, committed]


@pytest.fixture
def reconnect(configure, monkeypatch):
    """Return a function that reopens the connection with other settings."""
    configure(PULL_ENDPOINTS=True)

    def change(**settings):
        connection.close()
        for name, value in settings.items():
            monkeypatch.setitem(connection.settings_dict, name, value)
        connection.ensure_connection()

    original = dict(connection.settings_dict)
    yield change
    change(**original)


def query(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0]


@pytest.mark.parametrize(
    ("max_age", "threshold", "has_pooler", "is_prepared"),
    [
        (60, None, False, True),
        (None, None, False, True),
        (0, None, False, False),
        (60, 1, False, False),
        pytest.param(60, None, True, False, marks=requires("pgbouncer")),
    ],
)
def test_only_a_persistent_direct_connection_prepares(
    reconnect, postgres_url, max_age, threshold, has_pooler, is_prepared
):
    consumer = Consumer()
    send(*range(6))
    direct_port = port = connection.settings_dict["PORT"]
    with ExitStack() as stack:
        if has_pooler:
            url = f"{postgres_url.rpartition('/')[0]}/{connection.settings_dict['NAME']}"
            port = urlsplit(stack.enter_context(PgBouncer(url)).url).port
            stack.callback(reconnect, PORT=direct_port)
        options = {**connection.settings_dict["OPTIONS"], "prepare_threshold": threshold}
        reconnect(CONN_MAX_AGE=max_age, OPTIONS=options, PORT=port)
        assert [consumer.take(limit=2) for _ in range(4)] == [[0, 1], [2, 3], [4, 5], []]
        prepared = query("SELECT count(*) FROM pg_prepared_statements WHERE name LIKE 'webhooks%'")
    assert bool(prepared) == is_prepared


@pytest.mark.parametrize(("seconds", "busy_seconds", "count"), [(0, 60, 3), (60, 1e-6, 3), (60, 60, 1)])
def test_plans_are_discarded_when_old_or_much_used(
    reconnect, monkeypatch, tmp_path, seconds, busy_seconds, count
):
    monkeypatch.setattr(batching, "PLAN_SECONDS", seconds)
    monkeypatch.setattr(batching, "PLAN_BUSY_SECONDS", busy_seconds)
    consumer = Consumer()
    reconnect(CONN_MAX_AGE=60)
    with (tmp_path / "trace").open("wb") as file:
        connection.connection.pgconn.trace(file.fileno())
        assert [consumer.pull() for _ in range(3)] == [[]] * 3
        connection.connection.pgconn.untrace()
    assert (tmp_path / "trace").read_bytes().count(b'"DISCARD PLANS"') == count
