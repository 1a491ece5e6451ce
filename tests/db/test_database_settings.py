"""The app's threads reconnect with the project's current database settings, such as renewed credentials."""

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest
from django.db import connections

from scripts.services import PgBouncer
from tests.support.pipeline.driving import ALIAS, committed
from tests.support.plugins.servers import requires
from webhooks_app.db.deadlines import supervise_connections
from webhooks_app.db.transactions import run_transaction
from webhooks_app.worker.process import dedicate_connections

pytestmark = [pytest.mark.pg, committed]

THREADS = {"delivery loop": lambda: dedicate_connections([ALIAS]), "other": supervise_connections}


@pytest.fixture
def project_settings(monkeypatch):
    """The settings that new threads get. The connection of the test keeps the original ones."""
    settings = {**connections.settings[ALIAS], "OPTIONS": {**connections.settings[ALIAS]["OPTIONS"]}}
    monkeypatch.setitem(connections.settings, ALIAS, settings)
    return settings


@pytest.fixture
def in_thread():
    with ThreadPoolExecutor(1) as executor:
        yield lambda work: executor.submit(work).result()
        executor.submit(connections.close_all).result()


@pytest.fixture
def role():
    with connections[ALIAS].cursor() as cursor:
        name = f"renewed_{connections[ALIAS].connection.info.backend_pid}"
        cursor.execute(f"CREATE ROLE {name} LOGIN")
        yield name
        cursor.execute(f"DROP ROLE {name}")


def reconnect_and_query(statement):
    connections[ALIAS].close()
    return run_transaction(ALIAS, lambda tx: list(tx.query(statement)), batched=True)[0][0]


@pytest.mark.parametrize("thread", THREADS)
@pytest.mark.parametrize("change", ["key", "option", "all options", "all settings"])
def test_thread_reconnects_as_the_new_user(thread, change, role, project_settings, in_thread):
    in_thread(THREADS[thread])
    assert in_thread(lambda: reconnect_and_query("SELECT current_user::text")) == project_settings["USER"]
    if change == "key":
        project_settings["USER"] = role
    elif change == "option":
        project_settings["USER"] = ""
        project_settings["OPTIONS"]["user"] = role
    elif change == "all options":
        project_settings.update(USER="", OPTIONS={"user": role})
    else:
        connections.settings[ALIAS] = {**project_settings, "USER": role}
    assert in_thread(lambda: reconnect_and_query("SELECT current_user::text")) == role


@requires("pgbouncer")
def test_delivery_loop_prepares_statements_only_while_it_connects_directly(
    project_settings, in_thread, postgres_url
):
    def count_prepared():
        return reconnect_and_query("SELECT count(*) FROM pg_prepared_statements")

    port = project_settings["PORT"]
    project_settings["PORT"] = 1  # The database is down when the worker starts.
    in_thread(THREADS["delivery loop"])
    project_settings["PORT"] = port
    assert in_thread(count_prepared) > 0
    with PgBouncer(f"{postgres_url.rpartition('/')[0]}/{project_settings['NAME']}") as pooler:
        project_settings["PORT"] = urlsplit(pooler.url).port
        assert in_thread(count_prepared) == 0
