"""A real worker reads each broker through a fault. Its events must equal what the publisher had confirmed.

`GRID=full` runs all cells, and checks that the grid finds the faults of release 0.13.0.
"""

import json
import os
import re
import secrets
from collections import Counter, defaultdict
from contextlib import ExitStack, contextmanager
from functools import cache
from itertools import product
from typing import NamedTuple

import psycopg
import pytest
from django.db import connections

from scripts.servers.processes import wait_until
from scripts.services import Postgres
from tests.compat.releases import ROOT, extract_release
from tests.e2e.broker import Broker
from tests.e2e.conftest import make_stage
from tests.e2e.run_command import RunCommand
from tests.e2e.settings import ALIAS
from tests.support.brokers.publishers import PUBLISHERS
from tests.support.plugins.servers import private
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.compression import decode_body
from webhooks_app.topics.base import TARGET_BATCH_BYTES
from webhooks_app.topics.subscriptions import create_subscription

__all__ = ["make_stage"]

pytestmark = pytest.mark.xdist_group("topics-grid")

IS_FULL = os.environ.get("GRID") == "full"
# The bytes of padding, and the number of records in the first topic and in each other topic.
SIZES = {"small": (10, 1_600, 20), "large": (200_000, 120, 4)}
# As with the real values, JetStream's wait for a redelivery is longer than a time slice.
DURATIONS = {
    "webhooks_app.worker.topics:TIME_SLICE_SECONDS": 0.5,
    "webhooks_app.topics.reading:CHECK_INTERVAL_SECONDS": 0.15,
    "webhooks_app.topics.nats:CLAIM_DURATION": 2,
    "webhooks_app.topics.claims:RETRY_DELAY": 0.5,
}
# This trigger lists each stored event with its transaction, whatever becomes of the event afterward.
LEDGER_SQL = """
    CREATE TABLE ledger (id serial, transaction bigint, body bytea);
    CREATE FUNCTION add_to_ledger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO ledger (transaction, body) VALUES (txid_current(), NEW.body);
        RETURN NULL;
    END $$;
    CREATE TRIGGER ledger AFTER INSERT ON webhooks_app_outboxentry
        FOR EACH ROW EXECUTE FUNCTION add_to_ledger()
"""


class Cell(NamedTuple):
    broker: str
    subscriptions: int
    size: str
    fault: str

    def __str__(self):
        return "-".join(map(str, self))


CELLS = [Cell(*values) for values in product(PUBLISHERS, (1, 12), SIZES, ("kill", "stop", "outage"))]
RELEASE_FAULTS = {
    Cell("nats", 12, "small", "kill"): "missing",
    Cell("rabbitmq", 1, "large", "kill"): "oversized",
    Cell("rabbitmq", 1, "large", "stop"): "repeated",
}
SAMPLE = [*RELEASE_FAULTS, Cell("redis", 1, "large", "outage"), Cell("kafka", 1, "small", "kill")]


@pytest.fixture(scope="module")
def postgres():
    yield from private(Postgres)


@pytest.fixture(scope="module")
def get_publisher():
    """Return a function that starts each broker when it is first needed."""
    with ExitStack() as stack:

        @cache
        def start(kind):
            publisher = PUBLISHERS[kind]
            return publisher(stack.enter_context(contextmanager(private)(publisher.start)))

        yield start


class Run:
    """One cell, with a worker that uses the `webhooks_app` package in the directory `source`."""

    def __init__(self, cell, make_stage, postgres, publisher, source=ROOT):
        self.cell = cell
        self.postgres = postgres
        self.publisher = publisher
        self.source = source
        self.ledger = {}
        self.stage = make_stage(
            Broker("memory://"),
            postgres=postgres.url,
            QUEUE="poll",
            TOPIC_SOURCES=[cell.broker],
            EXTRA_PORTS=[publisher.server.port],
            DEV_RECEIVERS=True,
        )
        self.stage.choice.constants |= DURATIONS
        self.topics = [f"t{secrets.token_hex(6)}" for _ in range(cell.subscriptions)]
        self.confirmed = set()

    def find_faults(self, patience_seconds=TIMEOUT_SECONDS):
        """Return how often each promise was broken."""
        self._execute(LEDGER_SQL)
        for topic in self.topics:
            create_subscription(
                self.stage.actor,
                url=self.publisher.create(topic),
                start="earliest",
                event_type="order.changed",
                authentication=self.publisher.authentication,
            )
        self._publish(half=0)
        worker = self._start_worker()
        self.stage.until(lambda: self._count_stored(self.topics[0]) > 0, "the first event")
        worker = self._inject_fault(worker)
        # Keep waiting for as long as events arrive.
        while (count := self._count_stored()) < len(self.confirmed):
            if not wait_until(lambda: self._count_stored() > count, seconds=patience_seconds, every=0.2):
                break
        worker.close()
        return self._compare()

    def _inject_fault(self, worker):
        """Interrupt the worker while it is storing a batch, and return the worker that continues."""
        with psycopg.connect(self.stage.choice.database) as blocker:
            blocker.execute("LOCK TABLE ledger IN SHARE MODE")
            self._publish(half=1)
            waiting = "SELECT count(*) FROM pg_locks WHERE relation = 'ledger'::regclass AND NOT granted"
            self.stage.until(lambda: self.stage.value(waiting) > 0, "a batch is being stored")
            if self.cell.fault == "outage":
                self.postgres.kill()
                blocker.close()
                connections[ALIAS].close()
                self.stage.until(lambda: worker.said("Could not read"), "the worker has noticed")
                self.postgres.start()
            elif self.cell.fault == "kill":
                worker.kill()
            else:
                # A busy broker has not processed the last acknowledgment when the worker is ready to exit.
                with self.publisher.server.frozen():
                    worker.terminate()
                    blocker.rollback()
                    wait_until(lambda: not worker.running, seconds=1)
        if self.cell.fault == "stop":
            assert worker.wait(TIMEOUT_SECONDS) == 0
        # Skip the wait for the expiry of the claims.
        self._execute("UPDATE webhooks_app_topicsubscription SET next_at = now(), claim = NULL")
        return worker if self.cell.fault == "outage" else self._start_worker()

    def _publish(self, *, half):
        padding, first_count, other_count = SIZES[self.cell.size]
        for topic in self.topics:
            count = (first_count if topic == self.topics[0] else other_count) // 2
            labels = {number: f"{topic}/{number}" for number in range(half * count, (half + 1) * count)}
            bodies = {
                number: json.dumps({"label": label, "padding": "x" * padding}).encode()
                for number, label in labels.items()
            }
            # Without IDs, RabbitMQ's redeliveries become events, which only an orderly stop must prevent.
            self.publisher.publish(topic, bodies, has_ids=self.cell.fault != "stop")
            self.confirmed.update(labels.values())

    def _start_worker(self):
        environment = {"PYTHONSAFEPATH": "1", "PYTHONPATH": f"{self.source}{os.pathsep}{ROOT}"}
        worker = RunCommand(self.stage.folder, self.stage.choice, environment=environment)
        self.stage.keep(worker)
        self.stage.workers.append(worker)
        return worker.start()

    def _execute(self, statement):
        with connections[ALIAS].cursor() as cursor:
            cursor.execute(statement)

    def _read_ledger(self):
        """Return the transaction, size and label of each stored event, in order."""
        query = "SELECT id, transaction, body FROM ledger WHERE id <> ALL(%s::int[])"
        for key, transaction, body in self.stage.rows(query, list(self.ledger)):
            envelope = decode_body(body)
            label = re.search(rb'"label":"([^"]+)"', envelope)[1].decode()
            self.ledger[key] = (transaction, len(envelope), label)
        return [self.ledger[key] for key in sorted(self.ledger)]

    def _count_stored(self, topic=""):
        return len({label for _, _, label in self._read_ledger() if label.startswith(topic)})

    def _compare(self):
        labels = []
        batches = defaultdict(list)
        for transaction, size, label in self._read_ledger():
            labels.append(label)
            batches[transaction].append(size)
        partitions = defaultdict(list)
        for label in dict.fromkeys(labels):
            topic, number = label.split("/")
            partitions[topic, int(number) % self.publisher.partition_count].append(int(number))
        # The last record may exceed the target, and an event is slightly larger than its record.
        sizes = [sum(batch) - max(batch) for batch in batches.values()]
        faults = Counter(
            missing=len(self.confirmed - set(labels)),
            unknown=len(set(labels) - self.confirmed),
            repeated=len(labels) - len(set(labels)),
            reordered=sum(numbers != sorted(numbers) for numbers in partitions.values()),
            oversized=sum(size > 1.01 * TARGET_BATCH_BYTES for size in sizes),
            rejected=self.stage.value("SELECT count(*) FROM webhooks_app_refusedrecord"),
        )
        return dict(+faults)


@pytest.mark.parametrize("cell", CELLS if IS_FULL else SAMPLE, ids=str)
def test_events_equal_the_confirmed_records(cell, make_stage, postgres, get_publisher):
    run = Run(cell, make_stage, postgres, get_publisher(cell.broker))
    assert run.find_faults() == {}, run.stage.logs()


if IS_FULL:

    @pytest.mark.parametrize("cell", RELEASE_FAULTS, ids=str)
    def test_grid_finds_the_faults_of_the_release(cell, make_stage, postgres, get_publisher, tmp_path):
        extract_release("0.13.0", tmp_path)
        run = Run(cell, make_stage, postgres, get_publisher(cell.broker), source=tmp_path)
        assert RELEASE_FAULTS[cell] in run.find_faults(patience_seconds=10)
