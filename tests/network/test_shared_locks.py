"""Each transaction that holds a shared lock is cut in its largest request, and in its largest response.

Pass `-rP` to see the sizes.
"""

import itertools
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import timedelta

import psycopg
import pytest
from django.db import Error, connections

from scripts.servers.processes import wait_until
from tests.e2e.settings import ALIAS
from tests.support.plugins import network
from tests.support.plugins.servers import requires
from tests.support.waiting import wait_for
from webhooks_app.actions.jobs import runner
from webhooks_app.db.dialect import postgresql
from webhooks_app.ops.doctor import flow

from .relay import Relay
from .servers import SERVER_ADDRESS
from .transactions import TRANSACTIONS, fan_out, topic_batch

pytestmark = [pytest.mark.e2e, requires("postgresql"), requires("redis-server")]

# `test_dead_workers.py` uses the app's own timeout.
SHORT_TIMEOUT = "3s"
RELEASE_SECONDS = 12


class Client:
    """Runs work in a thread on the first worker's host, through a relay."""

    def __init__(self, site, postgres, observer):
        self.uses_unix_socket = False
        self.options = {"sslmode": "disable", "gssencmode": "disable"}
        self._site = site
        self._postgres = postgres
        self._observer = observer
        self._tenants = (f"t{number}" for number in itertools.count())

    def holds_lock(self, pid):
        """Return whether a session has a transaction ID, which it gets when it first locks a row."""
        query = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND backend_xid IS NOT NULL"
        return bool(self._observer.execute(query, [pid]).fetchall())

    def is_released(self, pid):
        return wait_until(lambda: not self.holds_lock(pid), seconds=RELEASE_SECONDS, every=0.2)

    def find_largest_messages(self, prepare):
        """Return the largest request and the largest response under a lock."""
        prepare(self._site, next(self._tenants)).run()  # A first run can need additional statements.
        with self._start(prepare(self._site, next(self._tenants))) as (relay, future):
            future.result()
        return [
            max(message for message in relay.messages if message.direction == direction)
            for direction in ("request", "response")
        ]

    @contextmanager
    def freeze_in(self, prepare, message):
        """Yield the process ID of the session. Afterward, check that another worker can do the work."""
        work = prepare(self._site, next(self._tenants))
        with self._start(work, message) as (relay, future):
            wait_for(lambda: relay.has_stopped.is_set() or future.done())
            assert relay.has_stopped.is_set(), future.result()
            wait_for(lambda: self.holds_lock(relay.backend_pid), RELEASE_SECONDS)
            yield relay.backend_pid
            self._observer.execute("SELECT pg_terminate_backend(%s, 10000)", [relay.backend_pid])
        with suppress(Error):
            future.result()
        assert work.remaining.exists()
        work.run()
        assert not work.remaining.exists()

    @contextmanager
    def _start(self, work, cut=None):
        with ThreadPoolExecutor(1) as executor:
            with self._site.worker_hosts[0].entered():
                relay = Relay(self._connect(), self.holds_lock, cut)
                future = executor.submit(self._run, work, relay.port)
            with closing(relay):
                yield relay, future

    def _connect(self):
        if not self.uses_unix_socket:
            return socket.create_connection((SERVER_ADDRESS, self._postgres.port))
        server = socket.socket(socket.AF_UNIX)
        server.connect(f"{self._postgres.folder}/.s.PGSQL.{self._postgres.port}")
        return server

    def _run(self, work, port):
        with closing(connections[ALIAS]) as connection:
            connection.settings_dict = {**connection.settings_dict, "PORT": port, "OPTIONS": self.options}
            work.run()


@pytest.fixture
def client(site, postgres, settings, monkeypatch):
    options = {
        **settings.WEBHOOKS,
        "PULL_ENDPOINTS": True,
        "TRANSPORT": "requests",  # It starts no thread that would stay on a test host.
    }
    del options["HOST_RATE_LIMIT"]  # With the default, a lease locks the host's bucket.
    settings.WEBHOOKS = options
    site.switch.distant.clear()
    monkeypatch.setattr(postgresql, "IDLE_TRANSACTION_TIMEOUT", SHORT_TIMEOUT)
    monkeypatch.setattr(runner, "CLAIM_SECONDS", 3)
    # The test's own hosts are as local as loopback.
    test_hosts = (SERVER_ADDRESS, site.receiver_host.address)
    is_local = network.is_local
    monkeypatch.setattr(network, "is_local", lambda host: host in test_hosts or is_local(host))
    with psycopg.connect(postgres.url, autocommit=True) as observer:
        yield Client(site, postgres, observer)


@pytest.mark.parametrize("prepare", TRANSACTIONS)
def test_server_releases_the_locks(site, client, prepare):
    kept = []
    for message in client.find_largest_messages(prepare):
        print(f"The largest {message.direction} has {message.size} bytes.")
        for failure in ("dead", "frozen"):
            with client.freeze_in(prepare, message) as pid:
                if failure == "dead":
                    site.switch.unplugged.add(site.worker_hosts[0].address)
                if not client.is_released(pid):
                    kept.append(f"{failure} in the {message.direction}")
                site.switch.unplugged.clear()
    assert not kept


def test_request_with_server_side_binding_needs_the_keepalives_of_the_server(site, client):
    """Such a request has several messages, and the first one stops the timeout for idle transactions."""
    client.options["server_side_binding"] = True
    client.options["options"] = "-c tcp_keepalives_idle=2 -c tcp_keepalives_interval=1"
    request, _ = client.find_largest_messages(topic_batch)
    with client.freeze_in(topic_batch, request) as pid:
        assert not client.is_released(pid)
        site.switch.unplugged.add(site.worker_hosts[0].address)
        assert client.is_released(pid)


def test_doctor_names_a_worker_that_is_frozen_on_a_unix_socket(client, monkeypatch):
    """No timeout ends the wait to send a response there."""
    client.uses_unix_socket = True
    monkeypatch.setattr(flow, "DELAY_WARNING_THRESHOLD", timedelta(0))
    request, response = client.find_largest_messages(fan_out)
    with client.freeze_in(fan_out, request) as pid:
        assert client.is_released(pid)
    with client.freeze_in(fan_out, response) as pid:
        assert not client.is_released(pid)
        (finding,) = flow.check_outbox()
        assert f"pg_terminate_backend({pid})" in finding.fix
        assert "webhooks_run" not in finding.fix
