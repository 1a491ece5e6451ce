"""Connections, attempts and duplicates on a link with a round trip."""

import shutil
import time

import pytest
from django.db import transaction

from tests.e2e.listening import LISTENERS, wait_for_listener
from tests.e2e.settings import ALIAS
from tests.support.net.receiver import Reply
from tests.support.plugins.servers import requires
from webhooks_app import emit_many, endpoints
from webhooks_app.models import Attempt, Delivery, Endpoint

from .site import WORKER_KINDS
from .switch import Loss, PortLimit

pytestmark = [pytest.mark.e2e, requires("postgresql"), requires("redis-server"), requires("nginx")]

NAT_PORTS = 64
TRANSPORTS = ("curl", "requests")


def add_tenants(site, count):
    tenants = [f"t{number}" for number in range(count)]
    site.add_endpoints(tenants)
    return tenants


def emit_for_each(tenants, data=None):
    events = [{"type": "order.paid", "data": data or {}, "tenant": tenant} for tenant in tenants]
    with transaction.atomic(using=ALIAS):
        return [event.id for event in emit_many(events)]


def start_and_send_one_event(site, kind="run", transport="curl"):
    site.stage.choice.webhooks["TRANSPORT"] = transport
    site.start_worker(kind).await_ready()
    event_ids = emit_for_each(["t0"])
    site.check_sent_once(event_ids)
    return event_ids


@pytest.mark.parametrize("response_seconds", [0, 1])
def test_burst_to_a_known_http2_host_shares_connections(site, response_seconds):
    site.start_nginx(directives="keepalive_timeout 1s;")
    tenants = add_tenants(site, 200)
    site.stage.receiver.on("t0", Reply(delay=response_seconds))
    closings = []
    site.switch.add_rule(lambda packet: note_closing(site, packet, closings))
    event_ids = start_and_send_one_event(site)
    site.stage.until(lambda: closings, "nginx closes the idle connection")
    time.sleep(1)  # The worker has not received the packet yet.
    # The handshake must outlast the start of the requests, even on a busy machine.
    site.switch.round_trip_seconds = 0.25
    nat = site.switch.add_rule(PortLimit(site.receiver_host.address, NAT_PORTS))
    event_ids += emit_for_each(tenants)
    site.stage.until(
        lambda: nat.blocked or len(site.stage.receiver.posts) > len(tenants), "the burst is sent"
    )
    # A pause of the worker can let nginx close some of the eight connections.
    assert 8 <= len(nat.connections) <= 16
    site.check_sent_once(event_ids)


needs_node = pytest.mark.skipif(not shutil.which("node"), reason="not run: needs Node.js (package nodejs)")


@pytest.mark.parametrize("server", ["nginx", pytest.param("node", marks=needs_node)])
@pytest.mark.parametrize("is_batched", [False, True], ids=["tenants", "batches"])
def test_large_uploads_do_not_share_one_window(site, server, is_batched):
    """One connection needs about 25 seconds for these 4 MB.

    The limit is Node.js's flow-control window, or else TCP's window, which the hosts keep as small as packet
    loss would.
    """
    if server == "node":
        site.start_node()
    else:
        site.start_nginx()
    tenants = add_tenants(site, 16)
    start_and_send_one_event(site)
    site.switch.round_trip_seconds = 0.4
    if is_batched:
        endpoint = Endpoint.objects.get(tenant_id="t0")
        endpoints.update(endpoint, batch={"max_events": 50})
        endpoints.pause(endpoint)
        event_ids = emit_for_each(400 * ["t0"], {"text": "x" * 10_000})
        site.stage.until(lambda: Delivery.objects.count() > len(event_ids), "the backlog is complete")
        endpoints.resume(endpoint)
    else:
        event_ids = emit_for_each(tenants, {"text": "x" * 250_000})
    failures = Attempt.objects.exclude(http_status=200)
    site.stage.until(lambda: failures.exists() or not site.stage.open(), "the events are sent", every=0.2)
    assert not failures.exists()
    assert Delivery.objects.filter(state="delivered").count() == 1 + len(event_ids)


def note_closing(site, packet, closings):
    if packet.source == site.receiver_host.address and packet.closes_connection:
        closings.append(packet)


def test_handshakes_with_an_http1_host_do_not_wait_for_each_other(site):
    """A server without keep-alive needs a connection per request. No handshake ends until all have begun."""
    site.start_nginx(http2=False, directives="keepalive_timeout 0;")
    tenants = add_tenants(site, 20)
    event_ids = start_and_send_one_event(site)
    address = site.receiver_host.address
    nat = site.switch.add_rule(PortLimit(address, NAT_PORTS))
    site.switch.add_rule(lambda packet: packet.source == address and len(nat.connections) < len(tenants))
    event_ids += emit_for_each(tenants)
    site.check_sent_once(event_ids)
    assert len(nat.connections) == len(tenants)


@pytest.mark.parametrize(("transport", "http2"), [("curl", True), ("curl", False), ("requests", False)])
def test_request_that_crosses_the_closing_of_an_idle_connection_does_not_fail(site, transport, http2):
    nginx = site.start_nginx(http2=http2)
    add_tenants(site, 1)
    address = site.receiver_host.address
    nat = site.switch.add_rule(PortLimit(address, NAT_PORTS))
    event_ids = start_and_send_one_event(site, transport=transport)
    closings = []
    requests = []

    def hide_closing_until_the_next_request(packet):
        note_closing(site, packet, closings)
        if closings and packet.destination == address and packet.payload_bytes:
            requests.append(packet)
        return packet.source == address and not requests

    site.switch.add_rule(hide_closing_until_the_next_request)
    nginx.reload()  # This closes idle connections, as their timeout would.
    site.stage.until(lambda: closings, "nginx closes the idle connection")
    event_ids += emit_for_each(["t0"])
    site.check_sent_once(event_ids)
    assert requests[0].source_port == closings[0].destination_port
    assert len(nat.connections) == 2


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_packet_loss_causes_no_failure_or_duplicate(site, transport):
    site.start_nginx()
    tenants = add_tenants(site, 5)
    event_ids = start_and_send_one_event(site, transport=transport)
    loss = site.switch.add_rule(Loss(site.receiver_host.address, 0.03))
    while loss.dropped < 10:
        event_ids += emit_for_each(2 * tenants)
        site.wait_for_events(event_ids)
    site.check_sent_once(event_ids)


@pytest.mark.parametrize("kind", WORKER_KINDS)
def test_events_arrive_while_wake_ups_are_silently_dropped(site, redis, settings, kind):
    """Celery loses its broker, and `webhooks_run` its LISTEN connection."""
    stage = site.stage
    if kind == "run":
        settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": "notify"}
        stage.choice.webhooks["QUEUE"] = "notify"
    site.start_nginx()
    tenants = add_tenants(site, 5)
    event_ids = start_and_send_one_event(site, kind)
    port = redis.port
    if kind == "run":
        wait_for_listener(stage)
        port = stage.value(f"SELECT client_port {LISTENERS}")
    dropped = []

    def drop_wake_ups(packet):
        is_dropped = port in (packet.source_port, packet.destination_port)
        if is_dropped:
            dropped.append(packet)
        return is_dropped

    site.switch.add_rule(drop_wake_ups)
    for tenant in tenants:
        event_ids += emit_for_each([tenant])
        site.wait_for_events(event_ids, seconds=30)
    site.check_sent_once(event_ids)
    assert dropped
