"""The full pipeline with real receivers on loopback."""

import socket
import threading
from collections.abc import Callable
from typing import Any

import pytest
import standardwebhooks
from django.utils import timezone

from tests.support.net.names import name_server
from tests.support.net.servers import Behaviour, Connection, Server, answers, answers_once, breaks, reply
from tests.support.pipeline.driving import attempts_of, check_invariants, committed, run_pipeline, waiting
from tests.support.pipeline.factories import SECRET, EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.destinations.network import check_endpoint_url
from webhooks_app.models import Attempt, Delivery
from webhooks_app.net import guard
from webhooks_app.worker.loop import Worker

from .loopback import HOST, endpoint_at, serve

__all__ = ["serve"]


def hangs(connection: Connection) -> None:
    connection.read()
    connection.until_closed()


def only_attempt() -> Any:
    (row,) = attempts_of(Delivery.objects.get())
    return row


@pytest.mark.django_db
def test_a_delivery_over_a_socket(serve: Callable[..., Server]):
    """The signature is valid for the raw bytes received, and the HTTP client adds no hidden defaults."""
    server = serve(answers(reply(body=b"thanks")))
    endpoint = endpoint_at(server)
    emit_for(endpoint, data={"text": "😊 \u2028 \x1b"})
    run_pipeline()
    ((head, body),) = server.requests
    first, *rows = head.decode("latin-1").split("\r\n")
    headers = {name.lower(): value.strip() for name, _, value in (row.partition(":") for row in rows)}
    assert first == "POST /hook?x=1 HTTP/1.1"
    assert headers["host"] == f"{HOST}:{server.port}"
    assert headers["content-length"] == str(len(body))
    assert headers["accept-encoding"] == "identity"
    standardwebhooks.Webhook(SECRET).verify(body, headers)
    row = only_attempt()
    assert (row.status, row.http_status, row.target_ip) == ("succeeded", 200, "127.0.0.1")
    assert bytes(row.reply_body) == b"thanks"
    assert row.url == f"http://{HOST}:{server.port}/hook"
    check_invariants()


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.django_db
@pytest.mark.parametrize(
    ("behaviour", "error", "status"),
    [
        (hangs, "timeout", None),
        (breaks(), "reset", None),
        (breaks(reset=True), "reset", None),
        (answers(b"SSH-2.0-x\r\n\r\n"), "invalid_response", None),
        (answers(reply("302 Found", b"", "Location: /elsewhere")), "redirect", 302),
        (answers(reply("503 Busy", b"later", "Retry-After: 100")), "status_5xx", 503),
    ],
)
def test_one_request_on_the_wire_per_attempt(
    behaviour: Behaviour, error: str, status: int | None, serve: Callable[..., Server], clock: Clock
):
    """Redirects, slow responses, invalid HTTP and dropped connections do not cause a second request."""
    server = serve(behaviour)
    limits = {"total_timeout": 0.7, "connect_timeout": 0.7} if behaviour is hangs else {}
    endpoint = endpoint_at(server, policy_overrides=limits)
    (delivery,) = waiting(endpoint)
    run_pipeline()
    row = only_attempt()
    assert (row.error, row.http_status) == (error, status)
    wait_for(lambda: server.requests)
    assert len(server.requests) == 1
    clock.advance(minutes=3)
    run_pipeline()
    wait_for(lambda: len(server.requests) > 1)
    assert len(server.requests) == 2
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts, delivery.last_error) == ("pending", 2, error)
    check_invariants()


@pytest.mark.django_db
def test_a_closed_port_is_a_failed_attempt(serve: Callable[..., Server]):
    server = serve(answers(reply()))
    server.close()
    waiting(endpoint_at(server))
    run_pipeline()
    assert only_attempt().error == "connect"


@pytest.mark.django_db
def test_blocked_address_is_never_connected_to(
    serve: Callable[..., Server], configure: Callable[..., None], loopback_only: list[str]
):
    server = serve(answers(reply()))
    configure(STATIC_HOSTS={HOST: ["10.1.2.3"]}, ALLOW_NETWORKS=[])
    waiting(endpoint_at(server))
    run_pipeline()
    row = only_attempt()
    assert (row.error, row.target_ip) == ("ssrf_blocked", None)
    assert not server.connections
    assert not loopback_only


@pytest.mark.django_db
def test_dns_failure_is_retried(
    serve: Callable[..., Server],
    configure: Callable[..., None],
    clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
):
    server = serve(answers(reply()))
    configure(STATIC_HOSTS={})
    known = []

    def look_up(host: str, timeout: float) -> tuple[str, ...]:
        if not known:
            raise guard.ResolutionError("not_found")
        return ("127.0.0.1",)

    monkeypatch.setattr(guard, "look_up", look_up)
    (delivery,) = waiting(endpoint_at(server))
    for _ in range(2):
        run_pipeline()
        clock.advance(minutes=10)
    known.append(1)
    run_pipeline()
    assert [row.error for row in attempts_of(delivery)] == ["dns", "dns", ""]


@pytest.mark.django_db
def test_connection_is_reused_and_stale_connection_uses_no_attempt(serve: Callable[..., Server]):
    closed = threading.Event()

    def polite(connection: Any) -> None:
        connection.read()
        connection.write(reply())
        connection.read()
        connection.write(reply())
        connection.socket.shutdown(socket.SHUT_RDWR)
        closed.set()

    server = serve(polite)
    endpoint = endpoint_at(server)
    for _ in range(2):
        waiting(endpoint)
        run_pipeline()
    assert server.connections == 1
    assert closed.wait(TIMEOUT_SECONDS)
    waiting(endpoint)
    run_pipeline()
    assert server.connections == 2
    assert set(Delivery.objects.values_list("attempts", "state")) == {(1, "delivered")}


@committed
def test_worker_delivers_while_another_receiver_hangs(
    worker: Callable[[], Worker], serve: Callable[..., Server], until: Callable[..., None]
):
    hanging, healthy = serve(hangs), serve(answers(reply()))
    limits = {"total_timeout": 1, "connect_timeout": 1}
    slow = endpoint_at(hanging, policy_overrides=limits)
    quick = endpoint_at(healthy)
    worker()
    emit_for(slow, 4)
    emit_for(quick, 30)
    until(lambda: len(healthy.requests) == 30)
    until(lambda: Delivery.objects.filter(endpoint=quick, state="delivered").count() == 30)
    until(lambda: Delivery.objects.filter(endpoint=slow, last_error="timeout").count() == 4)
    check_invariants()


@pytest.mark.slow
@committed
def test_unresponsive_dns_of_one_tenant_does_not_delay_others(
    worker: Callable[[], Worker],
    serve: Callable[..., Server],
    configure: Callable[..., None],
    until: Callable[..., None],
):
    """Each response closes its connection, so every event of the healthy tenant needs a DNS lookup."""
    server = serve(answers_once(reply()))
    configure(STATIC_HOSTS={})
    limits = {"total_timeout": 4, "connect_timeout": 4}
    silent = [
        EndpointFactory(
            url=f"http://silent-{n}.customer.com:{server.port}/",
            tenant_id="silent",
            policy_overrides=limits,
            state__last_success_at=timezone.now(),
        )
        for n in range(20)
    ]
    healthy = endpoint_at(server)
    with name_server() as names:
        worker()
        emit_for("silent", 3)
        until(lambda: len(set(names.asked)) == len(silent))
        for count in range(1, 11):
            emit_for(healthy)
            until(lambda count=count: len(server.requests) == count)
        check_endpoint_url(f"http://known.customer.com:{server.port}/", by_customer=True)
        assert not Attempt.objects.filter(endpoint__in=silent).exists()
        until(lambda: Delivery.objects.filter(endpoint=healthy, state="delivered", attempts=1).count() == 10)
        until(lambda: Delivery.objects.filter(endpoint__in=silent, last_error="dns").exists())


@committed
def test_wakeup_message_triggers_delivery_over_sockets(
    worker: Callable[[], Worker], serve: Callable[..., Server], until: Callable[..., None]
):
    server = serve(answers(reply()))
    endpoint = endpoint_at(server, state__window=30)
    waiting(endpoint, 30)
    worker().wake()
    until(lambda: Delivery.objects.filter(state="delivered").count() == 30)
    assert len(server.requests) == 30
    assert server.connections <= 30
