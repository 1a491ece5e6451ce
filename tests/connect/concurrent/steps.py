"""Transactions that a test advances one step at a time."""

import threading
from queue import SimpleQueue

from django.db import connection, transaction

from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for

from .mirror import Mirror
from .workers import Worker

_current = threading.local()


class Transaction:
    """An `atomic()` block in another thread.

    Each method returns when every transaction has done its steps, is paused, or waits for a lock. A step
    of a waiting transaction runs as soon as that continues.
    """

    def __init__(self, schedule):
        self.worker = Worker()
        self._schedule = schedule
        self._steps = SimpleQueue()
        self._step_count = 0
        self._finished_count = 0
        self._rows_until_pause = 0
        self._paused = threading.Event()
        self._resumed = threading.Event()
        self.future = self.worker.submit(self._run)

    def write(self, function, *arguments, **values):
        self._add_step(lambda: function(*arguments, **values))

    def commit(self, *, pause_after=0):
        """End the block. Pause when the commit has called the serializer `pause_after` times, if it does."""
        self._schedule.committing.append(self)
        self._add_step(pause_after)

    def resume(self):
        self._resumed.set()
        self._schedule.settle()

    def abandon(self):
        if not self.future.done():
            self.worker.kill()
            self._steps.put(0)
            self._resumed.set()

    def note_serialization(self):
        self._rows_until_pause -= 1
        if self._rows_until_pause == 0:
            self.pause()

    def pause(self):
        """Wait in the transaction's own thread, unless it has been resumed."""
        self._paused.set()
        assert self._resumed.wait(TIMEOUT_SECONDS), "The transaction was not resumed."

    def is_idle(self):
        is_paused = self._paused.is_set() and not self._resumed.is_set()
        return self.future.done() or is_paused or self._finished_count == self._step_count

    def _add_step(self, step):
        self._step_count += 1
        self._steps.put(step)
        self._schedule.settle()

    def _run(self):
        _current.transaction = self
        with transaction.atomic():
            while callable(step := self._steps.get(timeout=TIMEOUT_SECONDS)):
                step()
                self._finished_count += 1
            self._rows_until_pause = step


class Schedule:
    """A connected model, the transactions of a test, and the receivers."""

    def __init__(self):
        self.mirror = Mirror()
        self.transactions = []
        self.committing = []

    def connect(self, configuration, serialize=None, **options):
        self._configuration = configuration
        self._serialize = serialize or configuration.serialize
        configuration.connect(self._serialize_and_pause, **options)

    def begin(self, count):
        for _ in range(count):
            self.transactions.append(Transaction(self))
        return self.transactions[-count:]

    def commit(self, order, *, pause_after):
        """Start the commits in the order of these indexes."""
        for index in order:
            self.transactions[index].commit(pause_after=pause_after)

    def settle(self):
        wait_for(self._is_settled, every=0.003)

    def read_database(self):
        return self._configuration.read_database(self._serialize)

    def check(self, *, ignored_tenant=None):
        """Resume the commits, the last one first, and compare the receivers with the committed rows."""
        for committing in reversed(self.committing):
            committing.resume()
        for started in self.transactions:
            started.future.result(TIMEOUT_SECONDS)
        statements = [statement for started in self.transactions for statement in started.worker.statements]
        deadlocks = [statement.deadlock for statement in statements if statement.deadlock]
        assert not deadlocks, f"The app has caught a deadlock: {deadlocks}"
        self.mirror.receive()
        rows = {key: data for key, data in self.read_database().items() if key[0] != ignored_tenant}
        faults = [
            *(f"Wrong row: {text}" for text in self.mirror.compare(rows).values()),
            *(f"Wrong event: {text}" for text in self.mirror.wrong_events),
            *(f"Wrong number: {text}" for text in self.mirror.wrong_numbers),
        ]
        assert not faults, "\n".join(faults)

    def close(self):
        for started in self.transactions:
            started.abandon()
        for started in self.transactions:
            started.worker.close()

    def _serialize_and_pause(self, row):
        """Pause after reading the row, so that other transactions can make the data outdated."""
        data = self._serialize(row)
        if current := getattr(_current, "transaction", None):
            current.note_serialization()
        return data

    def _is_settled(self):
        pids = [started.worker.pid for started in self.transactions if not started.is_idle()]
        if not pids:
            return True
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT bool_and(pg_blocking_pids(pid) <> '{}') FROM unnest(%s::int[]) pid", [pids]
            )
            return cursor.fetchone()[0]
