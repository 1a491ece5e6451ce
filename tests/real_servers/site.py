"""A customer's site, and the comparison of its access log with the recorded attempts."""

from collections import Counter
from dataclasses import dataclass, field

import pytest
import trustme

from scripts.servers.oauth import CLIENT_ID, CLIENT_SECRET
from scripts.servers.squid import Squid
from scripts.servers.web import WebServer
from tests.support.pipeline.factories import emit_for
from tests.support.plugins.servers import requires
from tests.support.waiting import wait_for
from webhooks_app import endpoints
from webhooks_app.models import Attempt

HOST = "hooks.customer.test"
TOKEN_PATH = "/oauth/token/"
# A passing test never waits this long.
PATIENCE_SECONDS = 180


@dataclass(frozen=True)
class Case:
    """A server's configuration, and that of the endpoint which sends to it.

    Attributes:
        credentials: The parts of the endpoint's `authentication`, by their names in `Certificates`.
        oauth: Additional OAuth options, or None for an endpoint without OAuth.
        curl_version: The HTTP version with which libcurl succeeds, if it is not the newest that is offered.
    """

    name: str
    server: type[WebServer]
    directives: str = ""
    http2: bool = True
    path: str = "/hooks"
    credentials: tuple[str, ...] = ()
    oauth: dict | None = None
    addresses: tuple[str, ...] = ("127.0.0.1",)
    has_proxy: bool = False
    curl_version: str = ""
    max_in_flight: int = 10
    policy_overrides: dict = field(default_factory=dict)


def for_each(*cases):
    """Run a test for each case whose servers are installed."""
    parameters = [
        pytest.param(
            case,
            id=f"{case.server.name}-{'h2' if case.http2 else 'h1'}-{case.name}".replace(" ", "_"),
            marks=[requires(case.server.package), *([requires("squid")] if case.has_proxy else [])],
        )
        for case in cases
    ]
    return pytest.mark.parametrize("case", parameters)


class Certificates:
    """A root that the sender trusts, and the certificates under its intermediate CA."""

    def __init__(self, folder):
        root = trustme.CA()
        intermediate = root.create_child_ca()
        client = root.issue_cert("sender.example.com")
        self.bundle = folder / "ca.pem"
        root.cert_pem.write_to_path(self.bundle)
        self.files = {
            "server.pem": intermediate.issue_cert(HOST).private_key_and_cert_chain_pem.bytes(),
            "clients.pem": root.cert_pem.bytes(),
        }
        # A server sends the name of each CA that it accepts. These need more than 16 KiB.
        others = [trustme.CA(organization_name=f"Authority {number:050}") for number in range(200)]
        self.files["many.pem"] = b"".join(ca.cert_pem.bytes() for ca in (root, *others))
        self.ca_certificates = intermediate.cert_pem.bytes().decode()
        self.client_certificate = {
            "certificate": client.cert_chain_pems[0].bytes().decode(),
            "key": client.private_key_pem.bytes().decode(),
        }


class Site:
    """The running servers of a case."""

    def __init__(self, case, upstream, certificates, start):
        self.case = case
        self.upstream = upstream
        self.certificates = certificates
        self.server = start(
            case.server(upstream.port, certificates.files, http2=case.http2, directives=case.directives)
        )
        self.proxy = start(Squid(self.server.port)) if case.has_proxy else None
        self.event_count = 0

    @property
    def settings(self):
        return {
            "CA_BUNDLE": str(self.certificates.bundle),
            "EXTRA_PORTS": [self.server.port],
            "STATIC_HOSTS": {HOST: list(self.case.addresses)},
            "ALLOW_NETWORKS": ["127.0.0.0/8"],
            "PROXY_URL": self.proxy and self.proxy.url,
            # Otherwise, an endpoint that always fails gets an attempt only every two seconds.
            "UNPROVEN_RATE_LIMIT": None,
        }

    def register(self):
        origin = f"https://{HOST}:{self.server.port}"
        authentication = {name: getattr(self.certificates, name) for name in self.case.credentials}
        if self.case.oauth is not None:
            client = {
                "token_url": origin + TOKEN_PATH,
                "client_id": CLIENT_ID,
                "client_secret": CLIENT_SECRET,
            }
            authentication["oauth"] = client | self.case.oauth
        # No retry is due during a test, unless its case has other delays.
        overrides = {"waits": [3600], "connect_timeout": 30, "total_timeout": 60}
        self.endpoint = endpoints.create(
            origin + self.case.path,
            ["*"],
            tenant="acme",
            authentication=authentication,
            max_in_flight=self.case.max_in_flight,
            policy_overrides=overrides | self.case.policy_overrides,
        ).endpoint

    def emit(self, count, **values):
        emit_for(self.endpoint, count, **values)
        self.event_count += count

    def send(self, count, **values):
        """Emit events, and wait until each has had an attempt."""
        self.emit(count, **values)
        wait_for(lambda: Attempt.objects.count() >= self.event_count, seconds=PATIENCE_SECONDS)

    def count_outcomes(self):
        """Return the number of attempts for each status, or for each error that has none."""
        attempts = Attempt.objects.values_list("http_status", "error", "detail")
        return Counter(status or f"{error}/{detail}" for status, error, detail in attempts)

    def count_token_requests(self):
        return sum(request.path == TOKEN_PATH for request in self.server.read_requests())

    def compare_with_log(self, *, allow_lost_responses=False):
        """Assert that the server logged each recorded status, and accepted no other request.

        Return the requests that it accepted.
        """
        recorded = {(attempt.public_id, attempt.http_status) for attempt in Attempt.objects.all()}
        responses = {(attempt_id, status) for attempt_id, status in recorded if status}

        def read_log():
            return [request for request in self.server.read_requests() if request.path == self.case.path]

        # A server logs a request after it has responded.
        wait_for(lambda: responses <= {(request.attempt_id, request.status) for request in read_log()})
        accepted = [request for request in read_log() if request.status == 200]
        accepted_ids = sorted(request.attempt_id for request in accepted)
        if allow_lost_responses:
            assert set(accepted_ids) <= {attempt_id for attempt_id, _ in recorded}
        else:
            assert accepted_ids == sorted(attempt_id for attempt_id, status in responses if status == 200)
        return accepted
