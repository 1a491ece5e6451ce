"""Run random transactions on several connections, and compare the mirror after each short round."""

import random
import time
import traceback
from collections import Counter
from concurrent.futures import wait
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

from django.core.exceptions import ObjectDoesNotExist, ObjectNotUpdated
from django.db import IntegrityError, InterfaceError, OperationalError, connection
from psycopg.errors import DeadlockDetected

from tests.support.timeouts import TIMEOUT_SECONDS

from .deadlocks import OTHER, find_deadlocks
from .mirror import Mirror
from .programs import PROGRAMS
from .workers import Worker

WORKER_COUNT = 4
TRANSACTIONS_PER_WORKER = 3
ROUND_SIZE = WORKER_COUNT * TRANSACTIONS_PER_WORKER


@dataclass
class Outcome:
    """What the rounds have found.

    Attributes:
        endings: The number of transactions that have committed, rolled back, or failed in each way.
        seconds: The duration of the rounds, without the comparisons.
        wrong_rows: A row is listed again only if it was right in between.
        exceptions: The tracebacks of the errors that a project does not have without the app.
    """

    endings: Counter = field(default_factory=Counter)
    statement_count: int = 0
    seconds: float = 0
    deadlocks: list = field(default_factory=list)
    wrong_rows: list = field(default_factory=list)
    wrong_events: list = field(default_factory=list)
    wrong_numbers: list = field(default_factory=list)
    exceptions: list = field(default_factory=list)

    def list_faults(self):
        return [
            *(f"Wrong row: {text}" for text in self.wrong_rows),
            *(f"Wrong event: {text}" for text in self.wrong_events),
            *(f"Wrong number: {text}" for text in self.wrong_numbers),
            *(f"Deadlock: {text}" for cause, text in self.deadlocks if cause == OTHER),
            *(f"Exception: {text}" for text in self.exceptions),
        ]


class Rounds:
    """The rounds of one configuration, which start with empty tables and add their results to `outcome`."""

    def __init__(self, configuration, outcome, seed, *, has_bulk_writes=True, has_emits=True, has_kills=True):
        self.configuration = configuration
        self.outcome = outcome
        self.random = random.Random(f"{configuration} {seed}")
        self.program_options = {"has_bulk_writes": has_bulk_writes, "has_emits": has_emits}
        self.has_kills = has_kills
        self.killed_pids = set()
        self.round_seconds = 0.1

    def run(self, count, *, is_connected=True):
        if is_connected:
            self.configuration.connect()
        # A transaction can delete a row that a tenant would have got only through that transaction's writes.
        mirror = Mirror(tolerates_deletions=self.configuration.option != "plain")
        wrong_rows = {}
        with ExitStack() as stack:
            workers = [stack.enter_context(closing(Worker())) for _ in range(WORKER_COUNT)]
            programs = [self._build_program(worker) for worker in workers]
            for _ in range(3):  # Listing the writes creates the first rows.
                self._build_program(None).group_writes()
            for number in range(count):
                self._run_round(programs)
                mirror.receive()
                if is_connected:
                    known = wrong_rows
                    wrong_rows = mirror.compare(self.configuration.read_database())
                    self.outcome.wrong_rows += [
                        f"{self.configuration}, round {number}: {text}"
                        for key, text in wrong_rows.items()
                        if key not in known
                    ]
        self.outcome.wrong_events += [f"{self.configuration}: {text}" for text in mirror.wrong_events]
        self.outcome.wrong_numbers += [f"{self.configuration}: {text}" for text in mirror.wrong_numbers]
        self.outcome.statement_count -= sum(program.pick_count for program in programs)

    def _build_program(self, worker):
        program_class = PROGRAMS[self.configuration.shape.model]
        return program_class(self.random.random(), worker, self.configuration, **self.program_options)

    def _run_round(self, programs):
        workers = [program.worker for program in programs]
        start = time.monotonic()
        futures = [program.worker.submit(self._run_transactions, program) for program in programs]
        if self.has_kills and self.random.random() < 0.5:
            victim = self.random.choice(workers)
            wait(futures, self.random.random() * self.round_seconds)
            self.killed_pids.add(victim.pid)
            victim.kill()
        if wait(futures, TIMEOUT_SECONDS).not_done:
            for worker in workers:
                worker.kill()
            raise AssertionError(f"A round of {self.configuration} has not ended.")
        self.round_seconds = time.monotonic() - start
        self.outcome.seconds += self.round_seconds
        endings = [ending for future in futures for ending in future.result()]
        self.outcome.endings.update(endings)
        statements = [statement for worker in workers for statement in worker.statements]
        self.outcome.statement_count += sum(statement.is_round_trip for statement in statements)
        deadlocks = find_deadlocks(statements)
        assert len(deadlocks) >= endings.count("deadlock"), "A statement has bypassed the recording."
        self.outcome.deadlocks += [
            deadlock._replace(description=f"{self.configuration}: {deadlock.description}")
            for deadlock in deadlocks
        ]
        for worker in workers:
            worker.statements.clear()

    def _run_transactions(self, program):
        return [self._run_transaction(program) for _ in range(TRANSACTIONS_PER_WORKER)]

    def _run_transaction(self, program):
        """Return how the transaction has ended."""
        connection.ensure_connection()
        driver = connection.connection
        pid = program.worker.pid
        try:
            return "committed" if program.run_transaction() else "rolled back"
        except IntegrityError:
            return "IntegrityError"
        except (ObjectDoesNotExist, ObjectNotUpdated) as error:
            return "DoesNotExist" if isinstance(error, ObjectDoesNotExist) else "NotUpdated"
        except Exception as error:
            if isinstance(error, OperationalError) and isinstance(error.__cause__, DeadlockDetected):
                return "deadlock"
            is_killed = driver.closed and pid in self.killed_pids
            if is_killed and isinstance(error, OperationalError | InterfaceError):
                return "killed"
            self.outcome.exceptions.append(f"{self.configuration}: {traceback.format_exc()}")
            return "other exception"
        finally:
            if driver.closed:
                connection.close()
