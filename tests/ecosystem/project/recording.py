"""Run a case's scenarios, and record what each operation returns, stores and emits."""

import json
import logging
import re
import traceback
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from logging.handlers import BufferingHandler
from operator import attrgetter
from typing import Any

from django.core.serializers.json import DjangoJSONEncoder
from django.db import connection, transaction
from django.db.models import Model, QuerySet

from tests.ecosystem.comparison import FAILED, Operation, format_event

from . import database
from .details import state, switch_on
from .usual import list_scenarios

# In the "atomic" mode, each operation runs in a transaction.
MODES = ("autocommit", "atomic")
WRITE = re.compile(r'(INSERT INTO|UPDATE|DELETE FROM) "?(?!django_admin_log)')


@dataclass
class Version:
    """A stored row at one moment. `data` lacks the case's own keys if they could not be serialized."""

    tenant: str | None
    meets_condition: bool
    data: dict[str, Any]


@dataclass
class Event:
    action: str
    tenant: str | None
    data: dict[str, Any]


@dataclass
class Step:
    """The record of one operation.

    Attributes:
        outcome: The return value or the exception.
        exception: The name of the exception's class, if the operation raised one.
        stored: The contents of all tables and files afterward.
        rows: The connected rows afterward.
        versions: Every version of those rows that existed during the operation, if that was recorded.
        committed: The versions that another connection could see.
        is_explicit: Whether the operation called `emit_model_events()`.
    """

    name: str
    outcome: str
    exception: str | None
    traceback: str
    stored: list[str]
    rows: list[Version]
    versions: list[Version]
    committed: list[Version]
    events: list[Event]
    logs: list[str]
    notes: Any
    is_explicit: bool


class OperationFailed(Exception):
    """An operation raised an unexpected exception, so the rest of its scenario cannot run."""


def serialize_columns(row):
    return {"id": row.pk, "name": row.name, "is_public": row.is_public, "price": str(row.price)}


def serialize_stored(case, row):
    return json.loads(json.dumps(serialize_columns(row) | case.serialize(row), cls=DjangoJSONEncoder))


def read_versions(case):
    """Serialize new instances of all rows, without the app."""
    if not case.has_mirror:
        return []
    versions = []
    with switch_on("is_observing"):
        for row in QuerySet(case.model, using="default").order_by("pk"):
            version = Version(None, bool(case.condition(row)), serialize_columns(row))
            with suppress(AttributeError):  # The path has an empty relation.
                version.tenant = attrgetter(case.tenant)(row)
            with suppress(Exception):  # The row is incomplete between two statements.
                version.data = serialize_stored(case, row)
            versions.append(version)
    return versions


def describe(value):
    if isinstance(value, Model):
        return f"<{value._meta.label} {value.pk}>"
    if isinstance(value, dict):
        return describe(sorted(value.items()))
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(describe, value))}]"
    return database.mask(repr(value))


class Recorder:
    """Records the steps of one scenario."""

    def __init__(self, case, *, is_atomic, records_versions):
        self.case = case
        self.is_atomic = is_atomic
        self.records_versions = records_versions
        self.steps = []
        self.versions = []
        self.committed = []

    def run_step(self, name, operation, *, raises=(), notes=None):
        """Run an operation and return its result.

        Args:
            raises: The exception that the operation is meant to raise.
            notes: What `Case.annotate` must have returned for the operation's last event.
        """
        assert name not in (step.name for step in self.steps), f"Two steps are named {name!r}."
        self.versions = read_versions(self.case) if self.records_versions else []
        self.committed = list(self.versions)
        log = BufferingHandler(capacity=1000)
        log.setLevel(logging.WARNING)
        state.has_emitted = False
        result = None
        exception = None
        failure = ""
        try:
            result = self._run(operation, log)
            outcome = f"returned {describe(result)}"
        except Exception as error:
            outcome = f"raised {describe(error)}"
            exception = type(error).__name__
            failure = "" if isinstance(error, raises) else traceback.format_exc(limit=-5, chain=False)
        step = Step(
            name=name,
            outcome=outcome,
            exception=exception,
            traceback=failure,
            stored=database.dump(),
            rows=read_versions(self.case),
            versions=self.versions,
            committed=self.committed,
            events=[parse_event(*entry) for entry in database.take_outbox_entries()],
            logs=[log.format(record) for record in log.buffer],
            notes=notes,
            is_explicit=state.has_emitted,
        )
        self.steps.append(step)
        if failure:
            raise OperationFailed
        return result

    def _run(self, operation, log):
        with ExitStack() as stack:
            logging.getLogger("webhooks_app").addHandler(log)
            stack.callback(logging.getLogger("webhooks_app").removeHandler, log)
            if self.records_versions:
                stack.enter_context(connection.execute_wrapper(self._read_after_write))
            if self.is_atomic:
                stack.enter_context(transaction.atomic())
            return operation()

    def _read_after_write(self, execute, sql, *arguments):
        result = execute(sql, *arguments)
        if WRITE.match(sql):
            self.versions += read_versions(self.case)
            transaction.on_commit(lambda: self.committed.extend(read_versions(self.case)))
        return result


def parse_event(tenant, body):
    envelope = json.loads(body)
    return Event(envelope["type"].removeprefix("row."), tenant, envelope["data"])


def record_case(case, mode, *, records_versions=False):
    """Return the steps of each scenario."""
    records = {}
    for name, scenario in list_scenarios(case).items():
        database.clear()
        case.prepare()
        recorder = Recorder(case, is_atomic=mode == "atomic", records_versions=records_versions)
        with suppress(OperationFailed):
            scenario(recorder.run_step)
        records[name] = recorder.steps
    return records


def summarize_records(case, variant, records):
    """Return the events and the exception of each operation, in the form that `comparison.py` compares."""
    return {
        Operation(f"{case.model.__name__}.{scenario}", variant.name, step.name): _summarize_step(step)
        for scenario, steps in records.items()
        for step in steps
    }


def _summarize_step(step):
    parts = [format_event(event.action, event.tenant, event.data) for event in step.events]
    if step.exception:
        parts.append(f"{FAILED if step.traceback else 'raised'} {step.exception}")
    return database.mask("; ".join(parts))
