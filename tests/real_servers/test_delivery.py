"""A worker delivers to the servers that customers run, and its attempts agree with their logs."""

import threading
from collections import defaultdict
from contextlib import nullcontext, suppress
from itertools import cycle
from random import Random

import pytest

from scripts.servers.web import Apache, HAProxy, Nginx
from tests.support.net.receiver import Reply
from tests.support.pipeline.arrays import ids_in
from tests.support.pipeline.driving import committed
from tests.support.waiting import wait_for
from webhooks_app import endpoints
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.net import curl
from webhooks_app.ops.doctor import Level
from webhooks_app.ops.doctor.environment import check_transport

from .site import PATIENCE_SECONDS, Case, for_each

pytestmark = [committed, pytest.mark.pg]

SERVERS = (Nginx, Apache, HAProxy)
CLIENT = ("client_certificate",)
APACHE_CLIENTS = "SSLCACertificateFile clients.pem\n"
APACHE_TLS_12 = "SSLProtocol TLSv1.2\n"


def on_apache_path(name, directives, *, verify="require", credentials=CLIENT, **options):
    """Apache asks for the certificate after the request, which HTTP/2 does not allow."""
    directives += f"{APACHE_CLIENTS}<Location /hooks>\nSSLVerifyClient {verify}\n</Location>"
    return Case(name, Apache, directives, credentials=credentials, curl_version="1.1", **options)


@for_each(
    *(Case("defaults", server, http2=http2) for server in SERVERS for http2 in (False, True)),
    Case("no keep-alive", Nginx, "keepalive_timeout 0;", curl_version="any"),
    Case("three requests", Nginx, "keepalive_requests 3;", curl_version="any"),
    Case("three requests", Nginx, "keepalive_requests 3;", http2=False),
    Case("three requests", Apache, "MaxKeepAliveRequests 3", http2=False),
    Case("no keep-alive", HAProxy, "\noption httpclose", http2=False),
    Case(
        "mutual TLS", Nginx, "ssl_client_certificate clients.pem; ssl_verify_client on;", credentials=CLIENT
    ),
    Case("mutual TLS", Apache, f"{APACHE_CLIENTS}SSLVerifyClient require", credentials=CLIENT),
    Case("mutual TLS", HAProxy, "ca-file clients.pem verify required", credentials=CLIENT),
    Case("many CAs", Nginx, "ssl_client_certificate many.pem; ssl_verify_client on;", credentials=CLIENT),
    on_apache_path("mutual TLS 1.3 on a path", ""),
    on_apache_path("mutual TLS 1.2 on a path", APACHE_TLS_12),
    on_apache_path("mutual TLS 1.3 on a path", "", http2=False),
    on_apache_path("optional certificate with TLS 1.3", "", verify="optional", credentials=()),
    on_apache_path("optional certificate with TLS 1.2", APACHE_TLS_12, verify="optional", credentials=()),
    on_apache_path("mutual TLS on a path through a proxy", "", has_proxy=True),
    Case("intermediate CA", Nginx, credentials=("ca_certificates",)),
    Case("proxy", Nginx, has_proxy=True),
    Case("proxy and a dead address", Nginx, has_proxy=True, addresses=("127.0.0.2", "127.0.0.1")),
)
def test_each_event_arrives_once_at_the_first_attempt(case, start_site, transport):
    site = start_site(case)
    site.send(40)
    site.send(2, data={"text": "x" * 100_000})
    assert site.count_outcomes() == {200: 42}
    versions = {request.version for request in site.compare_with_log()}
    assert len(site.upstream.posts) == 42
    expected = (case.curl_version or "2.0") if case.http2 and transport == "curl" else "1.1"
    assert expected in ("any", *versions)


@for_each(*(Case("defaults", server) for server in SERVERS))
def test_long_responses_cause_no_failures(case, start_site, monkeypatch):
    monkeypatch.setattr(curl, "MAX_SOCKET_EVENTS", 100)  # The default needs ten times as many events.
    site = start_site(case)
    site.send(1)
    count = 200
    all_arrived = threading.Event()

    def respond(post):
        position = site.upstream.posts.index(post)
        if position == count:
            all_arrived.set()
        # One request stays open, so that an HTTP/2 connection is never idle.
        gate = all_arrived if position == 1 else None
        return Reply(body=b"x" * (5_000 + position * 125), delay=position % 10 / 200, gate=gate)

    site.upstream.on("hooks", respond)
    site.send(count)
    assert site.count_outcomes() == {200: count + 1}
    site.compare_with_log()
    assert len(site.upstream.posts) == count + 1


@for_each(*(Case("defaults", server, policy_overrides={"waits": [1] * 10}) for server in SERVERS))
def test_reload_under_traffic_loses_no_event(case, start_site):
    site = start_site(case)
    site.upstream.on("hooks", Reply(delay=0.02))
    delivered = Delivery.objects.filter(state="delivered")

    def has_reloaded():
        if site.event_count - delivered.count() < 20:
            site.emit(20)
        return site.server.generation in {request.generation for request in site.server.read_requests()}

    wait_for(has_reloaded, seconds=PATIENCE_SECONDS)
    reload_count = 2
    for _ in range(reload_count):
        site.server.reload()
        wait_for(has_reloaded, seconds=PATIENCE_SECONDS)
    wait_for(lambda: delivered.count() == site.event_count, seconds=PATIENCE_SECONDS)
    site.compare_with_log(allow_lost_responses=True)
    assert len(site.upstream.accepted) == site.event_count
    # Only the requests that are open during a reload can fail.
    assert site.count_outcomes().total() - site.event_count <= reload_count * case.max_in_flight


def send_overlapping(site, count, get_worker=nullcontext):
    """Send a quick event and then a burst, whose requests succeed only if all are handled concurrently."""
    site.send(1)
    EndpointState.objects.update(window=count)
    all_handled = threading.Barrier(count)

    def respond(post):
        with get_worker(post), suppress(threading.BrokenBarrierError):
            all_handled.wait(20)
        return Reply(500 if all_handled.broken else 200)

    site.upstream.on("hooks", respond)
    site.send(count)
    assert site.count_outcomes() == {200: 1 + count}


@for_each(Case("defaults", Apache, max_in_flight=20))
def test_burst_is_not_limited_to_the_threads_of_one_connection(case, start_site):
    """At first, Apache handles six concurrent requests of an HTTP/2 connection."""
    send_overlapping(start_site(case), 12)


@pytest.mark.parametrize("transport", ["curl"])
@for_each(Case("balancer", Nginx, "proxy_set_header Client-Port $remote_port;"))
def test_burst_reaches_each_server_behind_a_tcp_balancer(case, start_site):
    """The connections go in turn to four servers, which have two workers each."""
    servers = cycle([threading.Semaphore(2) for _ in range(4)])
    servers_by_port = defaultdict(servers.__next__)
    send_overlapping(start_site(case), 8, lambda post: servers_by_port[post.headers["client-port"]])


LIMITER = "limit_req zone=five_per_second burst=5 nodelay;"


@for_each(
    Case("status 503", Nginx, LIMITER, max_in_flight=2, policy_overrides={"holds_on_503": True}),
    Case("status 429", Nginx, f"{LIMITER} limit_req_status 429;", max_in_flight=2),
)
def test_rate_limiter_slows_the_sender_down(case, start_site):
    site = start_site(case)
    site.send(40)
    outcomes = site.count_outcomes()
    assert outcomes.keys() <= {200, int(case.name.split()[1])}
    # At full speed, little more than the burst is accepted.
    assert outcomes[200] >= 20, outcomes
    site.compare_with_log()


@pytest.mark.parametrize("transport", ["curl"])
@for_each(Case("size limit", Nginx, "client_max_body_size 100k;"))
def test_backlog_of_batches_passes_a_size_limit(case, start_site):
    site = start_site(case)
    site.send(1)
    endpoints.update(site.endpoint, batch={"max_events": 100})
    endpoints.pause(site.endpoint)
    for _ in range(5):
        site.emit(500, data={"text": "x" * 3_000})
    wait_for(lambda: Delivery.objects.count() == site.event_count, seconds=PATIENCE_SECONDS)
    endpoints.resume(site.endpoint)
    wait_for(lambda: not Delivery.objects.filter(state="pending").exists(), seconds=PATIENCE_SECONDS)
    received = [event_id for post in site.upstream.posts[1:] for event_id in ids_in(post)]
    assert len(received) == len(set(received)) == 2_500
    assert site.count_outcomes().keys() == {200, 413}


@pytest.mark.parametrize("transport", ["curl"])
@for_each(Case("one faulty server", Nginx, max_in_flight=100))
def test_occasional_503_holds_no_other_event(case, start_site):
    site = start_site(case)
    random = Random(0)
    site.upstream.on("hooks", lambda _: Reply(503 if random.random() < 0.1 else 200))
    site.emit(500)
    site.send(500)
    assert site.count_outcomes()[503] > 80
    assert EndpointState.objects.get().hold_until is None
    site.compare_with_log()


@for_each(
    Case("status 403", Nginx, path="/decorator", oauth={}),
    Case("status 401", Nginx, path="/drf", oauth={}),
)
def test_revoked_token_is_replaced_without_a_failure(case, start_site, toolkit):
    site = start_site(case, toolkit)
    for _ in range(5):
        site.send(6)
        toolkit.revoke_tokens()
    assert site.count_outcomes() == {200: 30}
    site.compare_with_log()
    assert site.count_token_requests() == 5


OTHER_API = {"resource": "https://other.customer.test/"}


@for_each(
    Case("status 403", Nginx, path="/decorator", oauth=OTHER_API),
    Case("status 401", Nginx, path="/drf", oauth=OTHER_API),
)
def test_token_for_another_api_is_rarely_replaced(case, start_site, toolkit):
    site = start_site(case, toolkit)
    for _ in range(15):
        site.send(1)
    assert site.count_outcomes() == {int(case.name.split()[1]): 15}
    site.compare_with_log()
    assert 2 <= site.count_token_requests() <= 6


@for_each(Case("proxy", Nginx, has_proxy=True))
def test_doctor_checks_the_login_of_the_proxy(case, start_site, configure):
    proxy = start_site(case).proxy
    findings = []
    for url in (proxy.url, proxy.url.replace(":secret@", ":wrong@"), f"http://localhost:{proxy.port}"):
        configure(PROXY_URL=url)
        findings += [finding for finding in check_transport() if finding.subject == "proxy"]
    assert [(finding.level is Level.OK, "login" in finding.message) for finding in findings] == [
        (True, False),
        (False, True),
        (False, True),
    ]
    wait_for(lambda: [status for _, status in proxy.read_tunnels()] == [403, 407, 407])
