"""The parts of a project that must not affect its events: a replica, idle receivers and spelling."""

from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal

from django.core.cache.backends.locmem import LocMemCache
from django.db import connections
from django.db.models import signals


@dataclass
class State:
    """The switches of the current run.

    Attributes:
        has_replica: Whether reads go to the replica.
        is_pinned: Whether the package's own reads stay on the primary, although there is a replica.
        is_in_callback: Whether a function that was passed to `connect_model()` is running.
        is_observing: Whether the test itself is reading the database.
        has_emitted: Whether the current operation has called `emit_model_events()`.
    """

    is_connected: bool = False
    has_replica: bool = False
    has_other_spelling: bool = False
    is_pinned: bool = False
    is_in_callback: bool = False
    is_observing: bool = False
    has_emitted: bool = False


state = State()


@contextmanager
def switch_on(name):
    previous = getattr(state, name)
    setattr(state, name, True)
    try:
        yield
    finally:
        setattr(state, name, previous)


class ReplicaRouter:
    """The router from Django's documentation, if the run has a replica."""

    def db_for_read(self, model, **hints):
        if not state.has_replica or state.is_observing:
            return None
        return "default" if state.is_pinned and not state.is_in_callback else "replica"

    def db_for_write(self, model, **hints):
        return "default" if state.has_replica else None

    def allow_relation(self, first, second, **hints):
        return True if state.has_replica else None


class SharedPlanRouter:
    """Keeps one model out of the tenants' schemas, as django-tenants does for an app that is only shared."""

    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return connections[db].schema_name == "public" if model_name == "plan" else None


class OutboxOnlyRouter:
    """Skip the app's tables that only workers use, because creating them is slow."""

    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return app_label != "webhooks_app" or model_name in ("outboxentry", "rowlock")


class Cache(LocMemCache):
    """A cache that the test's own reads neither use nor fill."""

    def get(self, key, default=None, version=None):
        return default if state.is_observing else super().get(key, default, version)

    def set(self, *args, **kwargs):
        if not state.is_observing:
            super().set(*args, **kwargs)


def get_default_price():
    return 5 if state.has_other_spelling else Decimal("5.00")


def connect_idle_receivers():
    for name in ("pre_save", "post_save", "pre_delete", "post_delete", "m2m_changed"):
        getattr(signals, name).connect(lambda **_: None, weak=False)
