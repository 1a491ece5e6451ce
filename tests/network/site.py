"""An installation on four hosts: one for the servers and the test, two for workers, and one for receivers."""

from collections import Counter
from dataclasses import replace

from django.utils import timezone

from scripts.servers.web import Nginx
from tests.e2e.listening import DefaultRunCommand
from tests.e2e.processes import Worker
from webhooks_app.models import Attempt, EndpointState

from .servers import SERVER_ADDRESS, NodeHttp2

HOST_NAME = "hooks.customer.test"
HTTPS_PORT = 8443
ROUND_TRIP_SECONDS = 0.08
WORKER_KINDS = ("run", "celery")


class Site:
    """The hosts of a test. `stage.receiver` is behind the receivers' nginx, and logs each request."""

    def __init__(self, stage, switch, worker_hosts, receiver_host, authority, stack):
        self.stage = stage
        self.switch = switch
        self.worker_hosts = worker_hosts
        self.receiver_host = receiver_host
        self._authority = authority
        self._stack = stack

    def start_server(self, server):
        """Run a server until the test ends."""
        return self._stack.enter_context(server)

    def issue_certificate(self):
        """Return the files that a web server needs."""
        certificate = self._authority.trusted.issue_cert(HOST_NAME)
        return {"server.pem": certificate.private_key_and_cert_chain_pem.bytes()}

    def start_node(self):
        with self.receiver_host.entered():
            return self.start_server(
                NodeHttp2(HTTPS_PORT, self.stage.receiver.port, self.issue_certificate())
            )

    def start_nginx(self, *, http2=True, directives=""):
        files = self.issue_certificate()
        listen = f"listen {self.receiver_host.address}:{HTTPS_PORT} ssl {'http2' if http2 else ''};"
        with self.receiver_host.entered():
            nginx = Nginx(self.stage.receiver.port, files, http2=http2, directives=listen + directives)
            return self.start_server(nginx)

    def add_endpoints(self, tenants, **fields):
        """Give each tenant an endpoint that has the default policy, and has been healthy."""
        for tenant in tenants:
            url = f"https://{HOST_NAME}:{HTTPS_PORT}/{tenant}"
            self.stage.endpoint(tenant=tenant, url=url, policy_overrides={}, **fields)
        EndpointState.objects.update(window=20, latency_ms=100, last_success_at=timezone.now())

    def start_worker(self, kind="run", *, host=0, database=None, options="sslmode=disable", environment=None):
        """Start a worker with the app's own timeouts, without waiting for it. `host` is 0 or 1."""
        stage = self.stage
        choice = replace(
            stage.choice,
            database=f"{database or stage.choice.database}?{options}".replace("127.0.0.1", SERVER_ADDRESS),
            broker=stage.choice.broker.replace("127.0.0.1", SERVER_ADDRESS),
            constants={"webhooks_app.destinations.https:USER_AGENT": f"host-{host}"},
        )
        if kind == "run":
            worker = DefaultRunCommand(stage.folder, choice, environment=environment)
        else:
            worker = Worker(stage.folder, choice, concurrency=1, environment=environment)
        stage.keep(worker)
        stage.workers.append(worker)
        with self.worker_hosts[host].entered():
            return worker.start(wait=False)

    def cut_power(self, worker, host=0):
        """Kill a worker so that no other host is notified."""
        self.switch.unplugged.add(self.worker_hosts[host].address)
        worker.kill()

    def count_arrivals(self):
        return Counter(post.event_id for post in list(self.stage.receiver.posts))

    def wait_for_events(self, event_ids, **options):
        def have_arrived():
            return self.count_arrivals().keys() >= set(event_ids)

        self.stage.until(have_arrived, "the events have arrived", every=0.05, **options)

    def check_sent_once(self, event_ids):
        """Check that each event has arrived once, at its first attempt."""
        self.wait_for_events(event_ids)
        self.stage.settle()
        assert self.count_arrivals() == Counter(event_ids)
        errors = Counter(error or None for error in Attempt.objects.values_list("error", flat=True))
        assert errors == {None: len(event_ids)}
