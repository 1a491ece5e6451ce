"""Conformance tests that every topic source must pass against a real server. Each has a subclass."""

import json
import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar

import pytest
from django.db import OperationalError, connections

from scripts.services import Server
from tests.support.plugins.servers import private
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for as until
from webhooks_app.actions.access.actor import operator
from webhooks_app.db.transactions import db_now
from webhooks_app.models import OutboxEntry, RefusedRecord, TopicSubscription
from webhooks_app.topics import reading, store
from webhooks_app.topics.base import MAX_DELIVERY_COUNT
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.subscriptions import create_subscription, update_subscription
from webhooks_app.worker.topics import TopicThreads

OPERATOR = operator("command", "tests")
STRUCTURED = "application/cloudevents+json"


def event(number: int, **values: Any) -> bytes:
    """Return a structured CloudEvent."""
    attributes = {"specversion": "1.0", "id": str(number), "source": "/shop", "type": "order.paid"}
    return json.dumps({**attributes, "data": {"n": number}, **values}).encode()


def written() -> list[int]:
    """Return the numbers of the events in the outbox, in its order."""
    bodies = OutboxEntry.objects.order_by("pk").values_list("body", flat=True)
    return [json.loads(bytes(body))["data"]["n"] for body in bodies]


@contextmanager
def worker() -> Iterator[TopicThreads]:
    """Run a worker's topic threads."""
    threads = TopicThreads(interval=0.05)
    try:
        yield threads
    finally:
        threads.stop()
        assert threads.join(TIMEOUT_SECONDS)


@contextmanager
def worker_process(*, dies_after_writing: bool = False) -> Iterator[int]:
    """Fork a process that reads topics, and yield its PID. The process is killed on exit."""
    if (child := os.fork()) == 0:  # pragma: no cover
        # The parent's connections stay open, but are not used here.
        inherited = [(each, each.connection) for each in connections.all()]
        for each, _ in inherited:
            each.connection = None
        if dies_after_writing:

            def write_and_die(*arguments: Any) -> None:
                store.store_records(*arguments)
                os._exit(9)

            reading.store_records = write_and_die  # type: ignore[attr-defined]
        TopicThreads(interval=0.05).join(TIMEOUT_SECONDS)
        os._exit(len(inherited))
    try:
        yield child
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


def has_stopped(child: int) -> bool:
    """Whether every thread of a process is frozen, or the process has ended."""
    try:
        states = [
            (task / "stat").read_text().rpartition(")")[2].split()[0]
            for task in Path(f"/proc/{child}/task").iterdir()
        ]
    except FileNotFoundError, ProcessLookupError:  # A thread has just exited.
        return False
    return set(states) <= {"T", "Z"}


def let_claims_lapse() -> None:
    """Expire the claims so that another worker can take over."""
    TopicSubscription.objects.update(next_at=db_now("default"))


class Topics:
    """The shared tests. `server` is class-scoped, so a test that kills it must restart it."""

    kind: ClassVar[str]
    login: ClassVar[dict[str, str] | None] = None
    # Whether the server keeps its records and its port across a restart.
    persists: ClassVar[bool] = True

    @classmethod
    def start(cls) -> Server:
        """Return a server, not yet started."""
        raise NotImplementedError

    def make(self, server: Server, name: str) -> str:
        """Make a topic, and return its URL."""
        raise NotImplementedError

    def add(self, server: Server, name: str, records: Sequence[bytes], media_type: str = STRUCTURED) -> None:
        """Publish records with a separate client."""
        raise NotImplementedError

    @pytest.fixture(scope="class")
    @classmethod
    def server(cls) -> Iterator[Server]:
        yield from private(cls.start)

    @pytest.fixture(autouse=True)
    def _settings(self, settings: Any) -> None:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "TOPIC_SOURCES": [self.kind]}

    def subscribe(self, url: str, **values: Any) -> TopicSubscription:
        access = {"login": self.login} if self.login else None
        return create_subscription(
            OPERATOR, url=url, **{"start": "earliest", "authentication": access, **values}
        )

    def test_events_are_written_once_and_in_order(self, server: Server) -> None:
        url = self.make(server, "orders")
        self.add(server, "orders", [event(number) for number in range(700)])
        subscription = self.subscribe(url, tenant_id="acme")
        with worker():
            until(lambda: len(written()) == 700)
            self.add(server, "orders", [event(699), event(700)])
            until(lambda: len(written()) == 701)
        assert written() == list(range(701))
        entry = OutboxEntry.objects.latest("pk")
        assert (entry.type, entry.tenant_id, entry.environment) == ("order.paid", "acme", "live")
        subscription.refresh_from_db()
        found = subscription.events, subscription.repeats, subscription.refused, subscription.claim
        assert found == (701, 1, 0, None)

    def test_after_a_crash_before_the_acknowledgement(self, server: Server) -> None:
        """Nothing is lost, and nothing is written twice."""
        url = self.make(server, "crash")
        self.add(server, "crash", [event(number) for number in range(40)])
        self.subscribe(url)
        with worker_process(dies_after_writing=True) as child:
            until(lambda: has_stopped(child))
        before = len(written())
        assert 0 < before <= 40
        let_claims_lapse()
        with worker():
            self.add(server, "crash", [event(40)])
            until(lambda: 40 in written())
        assert written() == list(range(41))
        # If the offset is stored in the database, the records are not read again.
        assert TopicSubscription.objects.get().repeats in (0, before)

    def test_another_worker_takes_over_from_a_killed_one(self, server: Server) -> None:
        url = self.make(server, "killed")
        self.subscribe(url)
        with worker_process():
            self.add(server, "killed", [event(0)])
            until(lambda: written() == [0])
            owner = TopicSubscription.objects.get().owner
            with worker():
                self.add(server, "killed", [event(1)])
                until(lambda: written() == [0, 1])
                assert TopicSubscription.objects.get().owner == owner, "one reads at a time"
        self.add(server, "killed", [event(2)])
        let_claims_lapse()
        with worker():
            until(lambda: written() == [0, 1, 2])
            assert TopicSubscription.objects.get().owner != owner

    def test_stalled_worker_writes_nothing_after_a_takeover(self, server: Server) -> None:
        url = self.make(server, "frozen")
        self.subscribe(url)
        with worker_process() as child:
            self.add(server, "frozen", [event(0)])
            until(lambda: written() == [0])
            os.kill(child, signal.SIGSTOP)
            until(lambda: has_stopped(child))
            owner = TopicSubscription.objects.get().owner
            with worker():
                until(lambda: TopicSubscription.objects.get().owner != owner)
                self.add(server, "frozen", [event(number) for number in range(1, 20)])
                until(lambda: len(written()) == 20)
                claim = TopicSubscription.objects.get().claim
                os.kill(child, signal.SIGCONT)
                for number in range(20, 40):
                    self.add(server, "frozen", [event(number)])
                until(lambda: len(written()) == 40)
                assert TopicSubscription.objects.get().claim == claim
        assert written() == list(range(40))

    def test_invalid_record_does_not_block_others(self, server: Server) -> None:
        url = self.make(server, "bad")
        far = "9999-12-31T23:59:59-14:00"  # in UTC that is the year 10000
        bad = [
            *(b"{", b"\xff", event(7, data={"a": "\0"}), event(8, expirytime=far)),
            *(event(9, type="no type!"), event(10, source=None)),
        ]
        records = [record for number, each in enumerate(bad) for record in (event(number), each)]
        self.add(server, "bad", [*records, event(6)])
        self.subscribe(url)
        with worker():
            until(lambda: len(written()) == 7)
        assert written() == list(range(7))
        rows = RefusedRecord.objects.order_by("pk")
        assert [bytes(row.body) for row in rows] == bad
        reasons = ["Not", "Not", "data/a:", "expirytime:", "type:", "source:"]
        assert [row.reason.split()[0] for row in rows] == reasons
        assert TopicSubscription.objects.get().refused == 6

    def test_correction_turns_rejected_records_into_events(self, server: Server) -> None:
        url = self.make(server, "mistyped")
        self.add(server, "mistyped", [event(number, tenantid="acme") for number in range(20)])
        subscription = self.subscribe(url, tenant_attribute="tenant")
        with worker():
            until(lambda: RefusedRecord.objects.count() == 20)
            update_subscription(OPERATOR, subscription, {"tenant_attribute": "tenantid"})
            self.add(server, "mistyped", [event(20, tenantid="acme")])
            until(lambda: 20 in written())
        assert written() == list(range(21))
        assert not RefusedRecord.objects.exists()

    def test_busy_database_does_not_cause_rejections(
        self, server: Server, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        url = self.make(server, "busy")
        self.add(server, "busy", [event(0), event(1)])
        self.subscribe(url)
        found = claim_subscription("default")
        assert found is not None
        failures = iter([OperationalError("database is locked")] * (MAX_DELIVERY_COUNT + 1))

        def write(*arguments: Any) -> None:
            for failure in failures:
                raise failure
            store.store_records(*arguments)

        monkeypatch.setattr(reading, "store_records", write)
        reading.read_topic("default", found, stopping=lambda: written() == [0, 1], sleep=lambda seconds: None)
        found.refresh_from_db()
        assert (written(), found.refused, found.error, found.claim) == ([0, 1], 0, "", None)

    def test_plain_records_get_the_subscription_event_type(self, server: Server) -> None:
        url = self.make(server, "plain")
        self.add(server, "plain", [b'{"n": 1}', b'{"n": 1}'], "application/json")
        self.subscribe(url, event_type="stock.changed")
        with worker():
            until(lambda: len(written()) == 2)
        assert set(OutboxEntry.objects.values_list("type", flat=True)) == {"stock.changed"}

    def test_empty_record_is_rejected_and_others_are_unchanged(self, server: Server) -> None:
        url = self.make(server, "empty")
        exact = b'{"n":2,"amount":1.123456789012345678,"price":10.50}'
        self.add(server, "empty", [b'{"n":1}', b"", exact], "application/json")
        self.subscribe(url, event_type="shop:orders/partly-paid")
        with worker():
            until(lambda: written() == [1, 2])
        entry = OutboxEntry.objects.latest("pk")
        assert exact in bytes(entry.body)
        assert entry.type == "shop:orders/partly-paid"
        assert RefusedRecord.objects.get().size == 0

    def test_reading_resumes_after_a_broker_outage(self, server: Server) -> None:
        url = self.make(server, "away")
        self.subscribe(url)
        with worker():
            self.add(server, "away", [event(0)])
            until(lambda: written() == [0])
            leave, come_back = (server.stop, server.start) if self.persists else (server.freeze, server.thaw)
            leave()
            until(lambda: TopicSubscription.objects.get().error != "")
            come_back()
            self.add(server, "away", [event(1)])
            until(lambda: written() == [0, 1])
            until(lambda: TopicSubscription.objects.get().error == "")
