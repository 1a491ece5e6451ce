"""The ways to connect a case's model, and the details of a project that must make no difference."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from itertools import product
from typing import NamedTuple

from django.db import connections

from tests.ecosystem.cases.models import module
from webhooks_app import connect_model

from .details import connect_idle_receivers, state, switch_on
from .recording import MODES, record_case, serialize_columns, serialize_stored


@dataclass(frozen=True)
class Options:
    """The arguments of `connect_model()`. `columns_only` leaves out `related` and the case's own data."""

    columns_only: bool = False
    condition: bool = False
    only_if_changed: bool = False


OPTIONS = {
    "no options": Options(columns_only=True),
    "related": Options(),
    "condition": Options(condition=True),
    "only_if_changed": Options(only_if_changed=True),
    "condition and only_if_changed": Options(condition=True, only_if_changed=True),
}
REPLICA = "a replica"
RECEIVERS = "idle receivers"
SPELLING = "another spelling"
DETAILS = (REPLICA, RECEIVERS, SPELLING)


class Variant(NamedTuple):
    """A key of OPTIONS, a mode, and the details with which the run is repeated."""

    name: str
    mode: str
    details: tuple[str, ...] = ()


ALL_VARIANTS = [Variant(name, mode, DETAILS) for name, mode in product(OPTIONS, MODES)]
DEFAULT_VARIANTS = [
    Variant("no options", "atomic", DETAILS),
    Variant("related", "autocommit"),
    Variant("only_if_changed", "autocommit"),
    Variant("condition and only_if_changed", "atomic", DETAILS),
]


def get_options(case, variant):
    options = OPTIONS[variant.name]
    if not case.related or case.tenant != "org":  # There is no relation to leave out, or the tenant needs it.
        return replace(options, columns_only=False)
    return options


def is_compared(variant):
    """Return whether the releases were recorded with the options and the mode of a variant."""
    return any((variant.name, variant.mode) == (name, mode) for name, mode, _ in DEFAULT_VARIANTS)


def serialize(case, options, row):
    data = serialize_columns(row) if options.columns_only else serialize_stored(case, row)
    return {**data, "notes": case.annotate(row)} if case.annotate else data


def connect(case, options):
    as_callback = switch_on("is_in_callback")
    arguments = {
        "events": {action: f"row.{action}" for action in ("created", "updated", "deleted")},
        "serializer": as_callback(lambda row: serialize(case, options, row)),
        "related": () if options.columns_only else case.related,
        "tenant": case.tenant,
        "condition": as_callback(case.condition) if options.condition else None,
        "only_if_changed": options.only_if_changed,
        "include_previous": options.only_if_changed,
        **case.arguments,
    }
    connect_model(case.model, **arguments)
    case.connect()
    state.is_connected = True


def record_variant(case, options, mode, details=()):
    """Return a case's records. They come from a new process, because connecting is final."""
    connections.close_all()
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(_record_variant, module.CASES.index(case), options, mode, details).result()


def _record_variant(index, options, mode, details):
    case = module.CASES[index]
    state.has_replica = REPLICA in details
    state.is_pinned = case.needs_primary
    state.has_other_spelling = SPELLING in details
    if RECEIVERS in details:
        connect_idle_receivers()
    if options:
        connect(case, options)
    if RECEIVERS in details:
        connect_idle_receivers()
    return record_case(case, mode)
