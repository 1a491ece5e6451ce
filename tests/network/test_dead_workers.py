"""When a worker's host dies or freezes, the others deliver new events again within 30 seconds."""

import subprocess
import sys
import time
from collections import Counter
from functools import partial
from secrets import token_urlsafe

import pytest

from tests.e2e.settings import ALIAS
from tests.support.cpu_quota import quarter_of_a_core
from tests.support.plugins.servers import requires
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import Delivery

from .servers import NetworkPgBouncer
from .switch import DuringResponse

pytestmark = [pytest.mark.e2e, requires("postgresql"), requires("redis-server"), requires("nginx")]

MAX_STALL_SECONDS = 30
# Only the bodies for a payload filter make a response of this size.
CUT_AFTER_BYTES = 60_000
FAILURES = ("dead", "frozen")


@pytest.fixture(scope="session")
def psycopg2_environment(server_host, tmp_path_factory):
    """The variables with which a worker uses psycopg2."""
    folder = tmp_path_factory.mktemp("psycopg2")
    command = [
        sys.executable,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--target",
        folder,
        "psycopg2-binary>=2.9.5",
    ]
    subprocess.run(command, check=True, timeout=TIMEOUT_SECONDS)
    (folder / "psycopg.py").write_text("raise ImportError\n")
    return {"PYTHONPATH": str(folder)}


def add_receivers(site):
    site.start_nginx()
    site.add_endpoints(["filtered"], filter={"data.total": {"$gte": 100}})
    site.add_endpoints(["other"])


def emit_large_events(site, count=30):
    """Emit events whose bodies a worker reads while it holds the fan-out lock. They do not compress."""
    return site.stage.emit_many(count, tenant="filtered", data={"total": 100, "text": token_urlsafe(20_000)})


def check_takeover(site, failure, kind="run", **connection):
    """Stop a worker while it receives the bodies, and check that another one delivers all events."""
    add_receivers(site)
    event_ids = emit_large_events(site)

    def fail():
        if failure == "dead":
            site.cut_power(first)
        else:
            first.freeze()

    cut = site.switch.add_rule(DuringResponse(site.worker_hosts[0].address, CUT_AFTER_BYTES, fail))
    first = site.start_worker(kind, **connection)
    site.stage.until(lambda: cut.triggered_at, "the first worker reads the bodies")
    site.stage.until(lambda: count_blocked_sessions(site), "the server waits to send", seconds=10)
    new_ids = site.stage.emit(tenant="other")
    site.start_worker(kind, host=1, **connection).await_ready()
    # On a busy machine, the start of the second worker can take most of the time.
    site.wait_for_events(new_ids, seconds=max(10, cut.triggered_at + MAX_STALL_SECONDS - time.monotonic()))
    print(f"A new event arrived {time.monotonic() - cut.triggered_at:.1f} s after the failure.")
    site.check_sent_once(event_ids + new_ids)
    if failure == "frozen":
        site.stage.workers[-1].kill()
        first.thaw()
        site.check_sent_once(event_ids + new_ids + site.stage.emit(tenant="other"))


def count_blocked_sessions(site):
    return site.stage.value("""
        SELECT count(*)
        FROM pg_stat_activity
        WHERE datname = current_database() AND wait_event = 'ClientWrite' AND backend_xid IS NOT NULL
    """)


@pytest.mark.parametrize("failure", FAILURES)
@pytest.mark.parametrize(("kind", "ssl_mode"), [("run", "disable"), ("celery", "require")])
def test_direct_connection(site, kind, ssl_mode, failure):
    check_takeover(site, failure, kind, options=f"sslmode={ssl_mode}")


@pytest.mark.parametrize("failure", FAILURES)
def test_psycopg2(psycopg2_environment, site, failure):
    check_takeover(site, failure, environment=psycopg2_environment)


@requires("pgbouncer")
@pytest.mark.parametrize("failure", FAILURES)
def test_pgbouncer_that_connects_over_tcp(site, failure):
    pooler = site.start_server(NetworkPgBouncer(site.stage.choice.database, "127.0.0.1"))
    check_takeover(site, failure, database=pooler.url)


@requires("pgbouncer")
@pytest.mark.parametrize("failure", FAILURES)
def test_pgbouncer_on_a_unix_socket_with_the_setting_from_the_manual(site, postgres, failure):
    pooler = NetworkPgBouncer(site.stage.choice.database, postgres.folder, "tcp_user_timeout = 10000")
    check_takeover(site, failure, database=site.start_server(pooler).url)


def test_two_distant_workers_deliver_every_event_while_one_loses_power(site):
    """The database is 80 ms away too. The worker that reads the large events is the one that dies."""
    stage = site.stage
    add_receivers(site)
    site.add_endpoints(["later"])
    site.switch.distant.update(host.address for host in site.worker_hosts)
    workers = [site.start_worker("run", host=0), site.start_worker("run", host=1)]
    event_ids = []

    def emit_until(condition, what):
        def emit_and_check():
            event_ids.extend(stage.emit(tenant="other"))
            return condition()

        stage.until(emit_and_check, what, every=0.25)

    def fail(host):
        if not site.switch.unplugged:
            site.cut_power(workers[host], host)

    emit_until(
        lambda: len({post.headers["user-agent"] for post in stage.receiver.at("other")}) == 2, "both send"
    )
    for number, host in enumerate(site.worker_hosts):
        site.switch.add_rule(DuringResponse(host.address, CUT_AFTER_BYTES, partial(fail, number)))
    event_ids += emit_large_events(site)
    emit_until(lambda: site.switch.unplugged, "a host loses power")
    failed_at = time.monotonic()
    leased = Delivery.objects.using(ALIAS).exclude(lease_token=None)
    leased_ids = list(leased.values_list("event__public_id", flat=True))
    new_ids = stage.emit(tenant="later")
    site.wait_for_events(new_ids, seconds=MAX_STALL_SECONDS)
    print(f"A new event arrived {time.monotonic() - failed_at:.1f} s after the failure.")
    site.wait_for_events(event_ids)
    stage.settle()
    duplicates = site.count_arrivals() - Counter(event_ids + new_ids)
    assert duplicates <= Counter(leased_ids)


def test_worker_with_a_quarter_of_a_core_stays_connected(site, postgres):
    """Over this link, the response with the bodies takes longer than the timeout."""
    add_receivers(site)
    site.switch.distant.add(site.worker_hosts[0].address)
    worker = site.start_worker(options="sslmode=require").await_ready()
    log_start = len(postgres.log.read_text())
    with quarter_of_a_core([worker.pid]):
        site.stage.emit_many(100, tenant="filtered", data={"total": 0, "text": token_urlsafe(80_000)})
        site.check_sent_once(emit_large_events(site))
    assert "FATAL" not in postgres.log.read_text()[log_start:]
    assert not worker.said("Retrying a transaction")
