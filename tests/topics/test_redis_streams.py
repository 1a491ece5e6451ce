"""The Redis Streams topic source."""

import json
import threading
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import pytest
import redis
from django.db import OperationalError, ProgrammingError

from scripts.services import Redis, Server
from tests.support.brokers.reading import STRUCTURED, Topics, event, until, worker, written
from tests.support.net.relay import Relay
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import OutboxEntry, RefusedRecord, TopicSubscription
from webhooks_app.net.sockets import Budget
from webhooks_app.topics import claims, reading, store
from webhooks_app.worker import standalone, topics

pytestmark = pytest.mark.django_db(transaction=True)


# The permissions that the documentation lists as required.
USER = ("shop", "on", ">hunter2", "~*", "+xgroup", "+xreadgroup", "+xack", "+xpending", "+xinfo")


class TestRedisStreams(Topics):
    kind = "redis"
    login = {"username": "shop", "password": "hunter2"}

    @classmethod
    def start(cls) -> Server:
        return Redis(persist=True, user=USER)

    def make(self, server: Server, name: str) -> str:
        with redis.Redis(port=server.port) as client:
            client.xgroup_create(name, "somebody", mkstream=True)
        return f"redis://localhost:{server.port}/{name}"

    def add(self, server: Server, name: str, records: Sequence[bytes], media_type: str = STRUCTURED) -> None:
        with redis.Redis(port=server.port) as client:
            pipeline = client.pipeline(transaction=False)
            for record in records:
                pipeline.xadd(name, {"content-type": media_type, "data": record})
            pipeline.execute()

    @pytest.mark.parametrize("is_interrupted", [False, True])
    def test_silent_broker_is_abandoned(self, is_interrupted, server, monkeypatch, caplog):
        """If the worker itself stalled, the subscription shows no error."""
        name = f"silent-{is_interrupted}"
        monkeypatch.setattr(reading, "OPERATION_TIMEOUT_SECONDS", 2.0)
        monkeypatch.setattr(Budget, "interrupted_seconds", lambda _: float(is_interrupted))
        monkeypatch.setattr(claims, "RETRY_DELAY", timedelta())
        with Relay(server.port) as relay:
            self.subscribe(relay.url(self.make(server, name)))
            with worker():
                self.add(server, name, [event(1)])
                until(lambda: written() == [1])
                relay.silence()
                self.add(server, name, [event(2)])
                until(lambda: written() == [1, 2])
        assert ("Could not read subscription" in caplog.text) != is_interrupted
        assert ("The worker stalled" in caplog.text) == is_interrupted

    def test_fields_of_an_entry_are_data(self, server: Server) -> None:
        """The exception is an entry that has a `data` field and headers."""
        url = self.make(server, "fields")
        with redis.Redis(port=server.port) as client:
            client.xadd("fields", {"order_id": 7, "data": "x"})
            client.xadd("fields", {"n": b"\xff"})
            client.xadd("fields", {"data": '{"n": 1}'})
        self.subscribe(url, event_type="order.changed")
        with worker():
            until(lambda: TopicSubscription.objects.get().events == 2)
        bodies = OutboxEntry.objects.order_by("pk").values_list("body", flat=True)
        assert [json.loads(bytes(body))["data"] for body in bodies] == [
            {"order_id": "7", "data": "x"},
            {"n": 1},
        ]
        assert RefusedRecord.objects.get().reason == "has fields that are not valid UTF-8"

    def test_entry_with_a_repeated_field_is_rejected(self, server: Server) -> None:
        self.subscribe(self.make(server, "repeated"), event_type="order.changed")
        with redis.Redis(port=server.port) as client:
            client.execute_command("XADD", "repeated", "*", "n", 1, "n", 2)
        with worker():
            until(RefusedRecord.objects.exists)
        assert bytes(RefusedRecord.objects.get().body) == b"n 1 n 2"

    def test_cloudevent_id_is_scoped_to_its_tenant(self, server: Server) -> None:
        self.subscribe(self.make(server, "tenants"), tenant_attribute="tenantid")
        self.add(server, "tenants", [event(1, tenantid=tenant) for tenant in "abb"])
        with worker():
            until(lambda: TopicSubscription.objects.get().repeats == 1)
        assert sorted(OutboxEntry.objects.values_list("tenant_id", flat=True)) == ["a", "b"]

    def test_no_attribute_value_blocks_the_topic(self, server: Server) -> None:
        names = ["id", "source", "type", "subject", "identityid", "ownerkind", "ownerid", "time", "data", "t"]
        values = [
            [],
            [1],
            {"a": 1},
            True,
            1.5,
            10**400,
            "\0",
            "\ud800",
            "x" * 300_000,
            "0001-01-01T00:00+14:00",
        ]
        changes = [
            {"t": "a", "ownerkind": "k", "ownerid": "1", name: value} for name in names for value in values
        ]
        self.subscribe(self.make(server, "values"), tenant_attribute="t")
        self.add(server, "values", [event(number, **change) for number, change in enumerate(changes)])
        with worker():
            until(lambda: OutboxEntry.objects.count() + RefusedRecord.objects.count() == len(changes))
        assert not RefusedRecord.objects.filter(reason__contains="internal error").exists()

    @pytest.mark.parametrize(
        ("error", "status"),
        [(TypeError, "internal_error"), (OperationalError, "database"), (ProgrammingError, "database")],
    )
    def test_storage_failure_is_shown_and_loses_nothing(
        self, server: Server, monkeypatch: pytest.MonkeyPatch, error: type[Exception], status: str
    ) -> None:
        def fail(*args: Any, **kwargs: Any) -> None:
            raise error

        self.subscribe(self.make(server, error.__name__))
        self.add(server, error.__name__, [event(0), event(1)])
        monkeypatch.setattr(store, "record_drafts", fail)
        monkeypatch.setattr(reading, "CHECK_INTERVAL_SECONDS", 0)
        with worker():
            until(lambda: TopicSubscription.objects.get().error == status)
            monkeypatch.undo()
            until(lambda: written() == [0, 1])
        assert not RefusedRecord.objects.exists()

    def test_standalone_worker_reads_topics(self, server: Server, settings: Any) -> None:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": "poll"}
        self.subscribe(self.make(server, "standalone"))
        self.add(server, "standalone", [event(0)])
        stop, ended = threading.Event(), []
        thread = threading.Thread(target=lambda: ended.append(standalone.run(stop, interval=0.05)))
        thread.start()
        until(lambda: written() == [0])
        stop.set()
        thread.join(TIMEOUT_SECONDS)
        assert ended == [True]

    def test_latest_skips_existing_entries(self, server: Server) -> None:
        url = self.make(server, "latest")
        self.add(server, "latest", [event(0)])
        subscription = self.subscribe(url, start="latest")
        with worker():
            until(lambda: TopicSubscription.objects.get().lag == 0)
            self.add(server, "latest", [event(1)])
            until(lambda: written() == [1])
        with redis.Redis(port=server.port) as client:
            groups = {each["name"]: each for each in client.xinfo_groups("latest")}
        assert groups[subscription.public_id.encode()]["pending"] == 0

    def test_latest_starts_at_the_subscription_creation_time(self, server: Server) -> None:
        """The time at which a worker first reads the stream is irrelevant."""
        url = self.make(server, "since")
        self.add(server, "since", [event(0)])
        self.subscribe(url, start="latest")
        self.add(server, "since", [event(1)])
        with worker():
            until(lambda: written() == [1])

    def test_stream_can_be_created_after_the_subscription(self, server: Server) -> None:
        self.subscribe(f"redis://localhost:{server.port}/unborn", start="latest")
        with worker():
            until(lambda: TopicSubscription.objects.get().lag == 0)
            with redis.Redis(port=server.port) as client:
                client.xadd("unborn", {"data": event(0), "content-type": STRUCTURED}, id="7-1")
            until(lambda: written() == [0])

    def test_topics_share_threads_round_robin(self, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(topics, "MAX_READER_THREADS", 1)
        monkeypatch.setattr(topics, "TIME_SLICE_SECONDS", 0.1)
        names = ["turn-0", "turn-1", "turn-2"]
        for name in names:
            self.subscribe(self.make(server, name))
        with worker():
            for round_ in (0, 3):
                for number, name in enumerate(names, round_):
                    self.add(server, name, [event(number)])
                until(lambda round_=round_: sorted(written()) == list(range(round_ + 3)))  # type: ignore[misc]
