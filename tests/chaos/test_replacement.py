"""Workers keep running while the database is replaced. The receiver's log is the record."""

import contextlib
import subprocess
import sys
from urllib.parse import urlsplit

import pymysql
import pytest
import redis
from django.core.management.sql import emit_pre_migrate_signal
from django.db import connections

from bench.processes import Relay
from scripts.services import MariaDB
from tests.chaos.project import MINUTE, TWO_DATABASES, Project, outbox_at
from tests.chaos.replacement import SESSIONS, ReplaceablePostgres
from tests.chaos.settings import OUTBOX
from tests.e2e.broker import redis_broker
from tests.e2e.database import fresh_database
from tests.support.plugins.servers import requires
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.topics.subscriptions import create_subscription

pytestmark = requires("postgresql")

QUICK_CHECKS = {
    "webhooks_app.db.switchover:READ_ONLY_CHECK_SECONDS": 2.0,
    "webhooks_app.worker.listener:RENEW_SECONDS": 2.0,
}
QUEUES = {"celery": "celery", "webhooks_run": "notify"}


@pytest.fixture
def cluster():
    with ReplaceablePostgres() as servers:
        yield servers


@pytest.fixture
def make_project(cluster, make_stage, redis_url):
    with contextlib.ExitStack() as stack:

        def make(worker, *, databases=1, outbox_url="", constants=QUICK_CHECKS, **options):
            if databases == 2:
                options |= TWO_DATABASES
            options |= {"QUEUE": QUEUES[worker], "INBOUND_SECRETS": {"github": "a secret for tests only"}}
            stage = make_stage(redis_broker(redis_url), postgres=cluster.url, **options)
            if databases == 2:
                outbox_url = outbox_url or stack.enter_context(fresh_database(cluster.url))
                stack.enter_context(outbox_at(outbox_url))
            stage.choice.constants |= constants
            return Project(stage, outbox_url)

        yield make


def switch_over(cluster):
    """Move to a logical copy, and return the former primary, whose sessions are still open."""
    old = cluster.primary
    cluster.change_address(cluster.make_logical_copy())
    connections.close_all()
    return old


def wait_until_abandoned(project, server):
    def is_abandoned():
        return server.sql(f"SELECT count(*) {SESSIONS}") == "0"

    project.stage.until(is_abandoned, "no session is left on the former primary", seconds=MINUTE, every=0.5)


@pytest.mark.parametrize("databases", [1, 2])
@pytest.mark.parametrize("worker", QUEUES)
def test_switchover_and_failover_under_steady_traffic(cluster, make_project, worker, databases):
    project = make_project(worker, databases=databases)
    process = project.start_worker(worker)
    project.add_tenant("steady")
    project.finish_background_work("before")
    pids = process.children
    with project.steady_traffic("steady"):
        old = switch_over(cluster)
        project.deliver("steady")
        project.finish_background_work("after the switchover")
        wait_until_abandoned(project, old)

        standby = cluster.detach_standby()
        lost_key = project.add_tenant("acme")
        cluster.fail_over(standby)
        connections.close_all()
        assert project.add_tenant("globex") == lost_key
        project.finish_background_work("after the failover")
    project.check_receiver_log()
    assert process.running
    assert process.children == pids


def test_idle_worker_leaves_the_former_primary_within_a_minute(cluster, make_project, redis_url):
    """The intervals are the real ones, and the project has Django's pool and a topic."""
    options = {"TOPIC_SOURCES": ["redis"], "DEV_RECEIVERS": True}
    project = make_project("celery", databases=2, constants={}, **options)
    stage = project.stage
    stream = stage.broker.queue + "-topic"
    url = f"redis://topics.e2e:{urlsplit(redis_url).port}/{stream}"
    create_subscription(stage.actor, url=url, start="earliest", event_type="stock.changed", tenant_id="acme")
    project.start_worker("celery", {"USE_POOL": "1"})
    project.add_tenant("acme")
    project.finish_background_work("before")

    wait_until_abandoned(project, switch_over(cluster))
    with redis.Redis(port=urlsplit(redis_url).port) as client:
        client.xadd(stream, {"item": "7"})
    stage.until(
        lambda: any(b"stock.changed" in post.body for post in stage.receiver.at("acme")), "the topic is read"
    )
    project.deliver("acme")
    project.check_receiver_log()


def test_worker_reports_a_read_only_database_and_then_follows_its_address(cluster, make_project):
    """The sessions end before the address changes, so the worker first reconnects to the former primary."""
    project = make_project("webhooks_run")
    stage = project.stage
    stage.endpoint("acme", tenant="acme")
    project.emit("acme")
    old = cluster.primary
    new = cluster.make_logical_copy()
    process = project.start_worker("webhooks_run")
    stage.until(lambda: process.said("the database rejects writes"), "the worker names the cause")
    old.sql(f"SELECT pg_terminate_backend(pid) {SESSIONS}")
    stage.until(lambda: old.sql(f"SELECT count(*) {SESSIONS}") != "0", "the worker reconnects", every=0.2)
    assert not stage.receiver.posts

    cluster.change_address(new)
    connections.close_all()
    project.check_receiver_log()
    project.finish_background_work("after")
    wait_until_abandoned(project, old)


def check_switchover(project, cluster, environment):
    project.start_worker("webhooks_run", environment)
    project.add_tenant("acme")
    project.finish_background_work("before")
    switch_over(cluster)
    project.deliver("acme")
    project.finish_background_work("after")
    project.check_receiver_log()


@requires("pgbouncer")
@pytest.mark.parametrize("pool_mode", ["session", "transaction"])
def test_switchover_to_another_pgbouncer(cluster, make_project, pool_mode):
    project = make_project("webhooks_run", databases=2)
    cluster.use_poolers(pool_mode)
    check_switchover(project, cluster, {})


def test_switchover_with_psycopg2(cluster, make_project, tmp_path):
    folder = tmp_path / "packages"
    install = ["pip", "install", "--quiet", "--target", folder, "psycopg2-binary>=2.9.5"]
    subprocess.run([sys.executable, "-m", *install], check=True, timeout=TIMEOUT_SECONDS)
    (folder / "psycopg.py").write_text("raise ImportError\n")
    check_switchover(make_project("webhooks_run", databases=2), cluster, {"PYTHONPATH": str(folder)})


@requires("mariadb-server-core")
def test_switchover_of_a_mariadb_outbox(make_project):
    pymysql.install_as_MySQLdb()
    with MariaDB() as old, MariaDB() as new, Relay(new.port) as relay:
        url = old.url.replace(str(old.port), str(relay.port))
        project = make_project("webhooks_run", databases=2, outbox_url=url)
        for server in (new, old):
            relay.set_upstream(server.port)
            emit_pre_migrate_signal(0, False, OUTBOX)
            connections[OUTBOX].close()
        project.start_worker("webhooks_run")
        project.add_tenant("acme")
        with connections[OUTBOX].cursor() as cursor:
            cursor.execute("SET GLOBAL read_only = ON")
        relay.set_upstream(new.port)
        connections.close_all()
        project.deliver("acme")
        project.check_receiver_log()
