"""Sending to and reading from real NATS, Redis and RabbitMQ clusters while a node fails."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from scripts.servers.processes import ask
from scripts.services import Redis
from tests.support.brokers.clusters import (
    NatsCluster,
    RabbitCluster,
    RedisCluster,
    eventually,
    hosts,
    running,
)
from tests.support.brokers.conformance import STRUCTURED, Conformance, errors, event, send
from tests.support.brokers.reading import OPERATOR, worker, written
from tests.support.brokers.reading import event as cloud_event
from tests.support.plugins.servers import requires
from webhooks_app.core.formats import Content
from webhooks_app.destinations.config import EndpointConfig, Login
from webhooks_app.topics.subscriptions import create_subscription

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.once, pytest.mark.long]

SHOP, GUEST = Login("shop", "hunter2"), Login("guest", "guest")
EVENTS, BATCH = 300, 20
endpoint = Conformance().config


@pytest.fixture(autouse=True)
def _settings(settings: Any) -> None:
    kinds = ["nats", "redis", "rabbitmq"]
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "DEV_RECEIVERS": True,
        "DESTINATIONS": kinds,
        "TOPIC_SOURCES": kinds,
    }


@pytest.fixture
def nats_cluster() -> Iterator[NatsCluster]:
    cluster = NatsCluster()
    with running(cluster.nodes):
        yield cluster


@pytest.fixture
def redis_cluster() -> Iterator[RedisCluster]:
    cluster = RedisCluster()
    with running(cluster.nodes):
        cluster.join()
        yield cluster


def deliver(config: EndpointConfig, first: int) -> None:
    """Send a batch, and retry only its failed events, as the pipeline does."""
    pending = [
        replace(event(number), content=Content(cloud_event(number), STRUCTURED))
        for number in range(first, first + BATCH)
    ]

    def attempt() -> bool:
        results = errors(send(config, pending))
        assert not {"refused", "payload_too_large", "unauthorized", "invalid_response"} & set(results)
        pending[:] = [message for message, error in zip(pending, results, strict=True) if error]
        return not pending

    eventually(attempt)


def check_no_event_is_lost(config: EndpointConfig, topic: str, stop_node: Callable[[], None]) -> None:
    """Stop a node while one thread is sending events and a subscription is reading them."""
    login = {"username": config.login.username, "password": config.login.password}
    authentication = {"login": login} if config.login.username else None
    create_subscription(OPERATOR, url=topic, start="earliest", authentication=authentication)
    with worker(), ThreadPoolExecutor(1) as sender:
        deliver(config, 0)
        eventually(written)
        results = sender.map(lambda first: deliver(config, first), range(BATCH, EVENTS - BATCH, BATCH))
        next(results)
        stop_node()
        list(results)
        deliver(config, EVENTS - BATCH)
        eventually(lambda: len(written()) >= EVENTS)
    assert sorted(written()) == list(range(EVENTS))


def numbers(bodies: list[bytes]) -> list[int]:
    return sorted(json.loads(body)["data"]["n"] for body in bodies)


@requires("nats-server")
class TestNATS:
    def test_leader_fails_and_is_the_only_host_in_the_url(self, nats_cluster: NatsCluster):
        leader = nats_cluster.create("orders")
        url = f"nats://{hosts([leader])}/orders"
        check_no_event_is_lost(endpoint(url), url, leader.kill)
        assert numbers(nats_cluster.read("orders")) == list(range(EVENTS))

        # A new endpoint knows no advertised nodes, so it depends on the other hosts in its URL.
        listed = f"nats://{hosts([leader, *nats_cluster.nodes])}"
        assert errors(send(endpoint(f"{listed}/orders"), [event(1)])) == [""]
        assert errors(send(endpoint(f"{listed}/missing", seconds=8), [event(1)])) == ["target_missing"]

    def test_frozen_node_is_left_within_one_attempt(self, nats_cluster: NatsCluster):
        leader = nats_cluster.create("orders")
        follower = next(node for node in nats_cluster.nodes if node is not leader)
        url = f"nats://{hosts([follower, leader])}/orders"
        connected = endpoint(url, seconds=16)
        deliver(connected, 0)
        with follower.frozen():
            assert errors(send(connected, [event(100)]) + send(endpoint(url), [event(101)])) == ["", ""]


@requires("redis-server")
class TestRedis:
    def test_replica_replaces_the_only_host_in_the_url(self, redis_cluster: RedisCluster):
        primary, *_, replica = redis_cluster.nodes
        assert redis_cluster.create("orders") is primary
        url = f"redis://{hosts([primary])}/orders"

        def stop_primary() -> None:
            # Replication is asynchronous, so Redis itself would lose what the replica has not received.
            primary.call("CLIENT", "PAUSE", 60_000, "WRITE")
            eventually(
                lambda: (
                    replica.call("INFO")["slave_repl_offset"] == primary.call("INFO")["master_repl_offset"]
                )
            )
            primary.kill()
            redis_cluster.detect_failures_quickly()

        check_no_event_is_lost(endpoint(url, login=SHOP), url, stop_primary)
        assert set(numbers(redis_cluster.read("orders"))) == set(range(EVENTS))

    def test_failed_node_affects_only_its_own_streams(self, redis_cluster: RedisCluster):
        batch = [replace(event(number), event_type=f"type{number}") for number in range(9)]
        owners = [redis_cluster.create(f"orders.type{number}") for number in range(9)]
        seed, lost = redis_cluster.nodes[:2]
        assert len(set(owners)) == 3
        config = endpoint(f"redis://{hosts([seed])}/orders.$type", login=SHOP)
        assert errors(send(config, batch)) == [""] * 9
        for number in range(9):
            assert numbers(redis_cluster.read(f"orders.type{number}")) == [number]
        lost.kill()
        assert errors(send(config, batch)) == ["connect" if owner is lost else "" for owner in owners]

    def test_stream_is_followed_while_its_slot_migrates(self, redis_cluster: RedisCluster):
        source, target = redis_cluster.create("orders"), redis_cluster.nodes[1]
        slot, target_id = source.call("CLUSTER", "KEYSLOT", "orders"), target.call("CLUSTER", "MYID")
        config = endpoint(f"redis://{hosts([source])}/orders", login=SHOP)
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
        source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        source.call("MIGRATE", "127.0.0.1", target.port, "orders", 0, 30_000)
        assert errors(send(config, [event(1), event(2)])) == ["", ""]
        for node in (target, source):
            node.call("CLUSTER", "SETSLOT", slot, "NODE", target_id)
        assert errors(send(config, [event(3)])) == [""]
        assert target.call("XLEN", "orders") == 3

    def test_redirect_to_a_denied_host_is_blocked(self, redis_cluster: RedisCluster, settings: Any):
        owner, seed = redis_cluster.create("orders"), redis_cluster.nodes[1]
        owner.call("CONFIG", "SET", "cluster-announce-hostname", "owner.localhost")
        seed.call("CONFIG", "SET", "cluster-preferred-endpoint-type", "hostname")
        eventually(lambda: "owner.localhost" in seed.call("CLUSTER", "NODES"))
        url = f"redis://{hosts([seed])}/orders"
        assert errors(send(endpoint(url, login=SHOP), [event(1)])) == [""]
        owner.call("CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2")
        denied = {"STATIC_HOSTS": {"owner.localhost": ["127.0.0.2"]}, "DENY_NETWORKS": ["127.0.0.2/32"]}
        settings.WEBHOOKS = {**settings.WEBHOOKS, **denied}
        assert errors(send(endpoint(url, login=SHOP), [event(2)])) == ["ssrf_blocked"]
        assert owner.call("XLEN", "orders") == 1

    def test_redirect_to_a_denied_address_is_blocked(self, redis_cluster: RedisCluster, settings: Any):
        owner, seed = redis_cluster.create("orders"), redis_cluster.nodes[1]
        seed.call("CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2")
        url = f"redis://seed.localhost:{seed.port}/orders"
        settings.WEBHOOKS = {**settings.WEBHOOKS, "STATIC_HOSTS": {"seed.localhost": ["127.0.0.2"]}}
        assert errors(send(endpoint(url, login=SHOP), [event(1)])) == [""]
        settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_NETWORKS": ["127.0.0.1/32"]}
        (sent,) = send(endpoint(url, login=SHOP), [event(2)])
        assert (sent.result.error, sent.result.detail) == ("ssrf_blocked", "node_address")
        assert owner.call("XLEN", "orders") == 1

    def test_read_only_replica_in_the_url_is_skipped(self):
        replica, primary = Redis(), Redis()
        with running([replica, primary]):
            ask(primary.port, b"XGROUP CREATE orders readers $ MKSTREAM\r\n")
            assert ask(replica.port, b"REPLICAOF 127.0.0.1 %d\r\n" % primary.port) == b"+OK\r\n"
            assert errors(send(endpoint(f"redis://{hosts([replica, primary])}/orders"), [event(1)])) == [""]
            assert ask(primary.port, b"XLEN orders\r\n") == b":1\r\n"


@requires("rabbitmq-server")
def test_rabbitmq_leader_fails():
    cluster = RabbitCluster()
    leader, *followers = cluster.nodes
    with running([leader]), running(followers):
        cluster.create("orders")
        cluster.create("local", "classic")
        url = f"amqp://{hosts(cluster.nodes)}/?queue=orders"
        check_no_event_is_lost(endpoint(url, login=GUEST), url, leader.kill)

        # A classic queue is not replicated, so its events must not count as delivered.
        local = url.replace("orders", "local")
        config = endpoint(local, login=GUEST)
        patient = replace(config, policy=replace(config.policy, connect_timeout=15))
        assert errors(send(patient, [event(1)])) in (["throttled"], ["target_missing"])
        login = {"login": {"username": "guest", "password": "guest"}}
        subscription = create_subscription(OPERATOR, url=local, start="earliest", authentication=login)
        with worker():
            # On a busy machine, the first connection can time out instead.
            eventually(
                lambda: subscription.refresh_from_db() or subscription.error == "unavailable queue_down"
            )
