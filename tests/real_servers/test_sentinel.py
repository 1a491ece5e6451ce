"""The publisher finds Redis through its Sentinels."""

from contextlib import closing

import redis.connection
from celery import Celery

from scripts.servers.processes import free_port
from scripts.servers.redis import Sentinel
from webhooks_app.pipeline import celery_queue, publisher


def test_sentinel_that_is_down_is_tried_once(own_redis, monkeypatch):
    closed_port = free_port()
    ports = []
    connect = redis.connection.Connection._connect

    def record(connection):
        ports.append(connection.port)
        return connect(connection)

    monkeypatch.setattr(redis.connection.Connection, "_connect", record)
    for timeouts in (celery_queue._SOCKET_TIMEOUTS, celery_queue._REDIS_TIMEOUTS):
        monkeypatch.setitem(timeouts, "socket_timeout", 30)
    with Sentinel(own_redis.port) as sentinel:
        app = Celery(broker=f"sentinel://127.0.0.1:{closed_port};{sentinel.url}")
        app.conf.broker_transport_options = {"master_name": Sentinel.master_name}
        with closing(app):
            publisher.ping(30)
    assert (ports.count(closed_port), own_redis.port in ports) == (1, True)
