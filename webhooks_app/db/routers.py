"""Database routers for the app's models.

`AppRouter` is always active. A project adds `DedicatedDatabaseRouter` to DATABASE_ROUTERS when it
gives the app a database of its own.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any

from django.apps import apps
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.models import Model
from django.db.models.signals import pre_migrate

from .. import conf
from .mysql import schema as mysql_schema

APP_LABEL = "webhooks_app"
SUPPORTED_VENDORS = ("postgresql", "sqlite")

_read_alias: ContextVar[str | None] = ContextVar("webhooks_read_alias", default=None)


class AppRouter:
    """Route the app's models to WEBHOOKS["DATABASE"], whatever the project's routers return.

    `QuerySet.using()` is not enough: Django asks the routers again for related objects, prefetches,
    deferred fields and validation, and a replica may not have those rows yet.
    """

    def db_for_read(self, model: type[Model], **hints: Any) -> str | None:
        """Return the alias for one of the app's models, or the one that `read_from()` has selected."""
        if _belongs_to_app(model):
            return self.db_for_write(model, **hints)
        alias = _read_alias.get()
        return alias if alias is not None and _is_written_to(alias, model, hints) else None

    def db_for_write(self, model: type[Model], **hints: Any) -> str | None:
        """Return the alias for one of the app's models, or None to let the project's routers decide."""
        if not _belongs_to_app(model):
            return None
        instance = hints.get("instance")
        if instance is not None and _belongs_to_app(instance) and instance._state.db:
            # If using() loaded the instance from a database that the app does not use, the project's routers
            # decide.
            return instance._state.db if instance._state.db in _get_app_aliases() else None
        alias = conf.load()[0].DATABASE
        # An unknown alias is reported by one of the app's system checks. Django's own checks ask the routers
        # first, so returning the unknown alias would make them fail before that report.
        return alias if alias in connections.settings else None

    def allow_relation(self, first: Model, second: Model, **hints: Any) -> bool | None:
        """Allow a project's object that was read from a replica to refer to one of the app's objects."""
        if _belongs_to_app(first) == _belongs_to_app(second) or first._state.db == second._state.db:
            return None
        app_object, project_object = (first, second) if _belongs_to_app(first) else (second, first)
        return (
            True
            if router.db_for_write(project_object.__class__, instance=project_object) == app_object._state.db
            else None
        )

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        """Keep the app's tables out of databases that cannot hold them, such as MySQL.

        The two tables of a MySQL outbox are allowed, so that `flush`, `dumpdata` and test cases include them.
        Migrations still skip them, because they pass historical models.
        """
        if app_label == APP_LABEL and connections[db].vendor not in SUPPORTED_VENDORS:
            return hints.get("model") in mysql_schema.MODELS and mysql_schema.is_outbox(db)
        return None


class DedicatedDatabaseRouter:
    """Reserve WEBHOOKS["DATABASE"] for the app, and create the app's tables only where it uses them."""

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        """Migrate the app only in the databases that it uses, and keep other apps out of its database.

        Other apps can always be migrated in the default database. Return None to let other routers decide.
        """
        if app_label == APP_LABEL:
            return db in _get_app_aliases()
        if db == conf.load()[0].DATABASE and db != DEFAULT_DB_ALIAS:
            return False
        return None


def get_handler_database() -> str:
    """Return the alias in which finished inbound handlers are recorded.

    A record must commit with the handler's writes, so it goes to the default database if that has the table.
    """
    model = apps.get_model(APP_LABEL, "HandlerRun")
    has_table = DEFAULT_DB_ALIAS in _get_app_aliases() and router.allow_migrate_model(DEFAULT_DB_ALIAS, model)
    return DEFAULT_DB_ALIAS if has_table else conf.current().DATABASE


@contextmanager
def read_from(alias: str) -> Iterator[None]:
    """Read the models that are written to `alias` from there, because a replica lacks uncommitted rows."""
    token = _read_alias.set(alias)
    try:
        yield
    finally:
        _read_alias.reset(token)


def _is_written_to(alias: str, model: type[Model], hints: dict[str, Any]) -> bool:
    try:
        if router.db_for_write(model, **hints) != alias:
            return False
    except Exception:  # A router can reject writes to a read-only model.
        return False
    # Django also returns the default database for a read-only model that no router expects to be written.
    is_migrated = model._meta.managed and router.allow_migrate_model(alias, model)
    return is_migrated or _has_table(alias, model._meta.db_table)


@cache
def _has_table(alias: str, table: str) -> bool:
    return table in connections[alias].introspection.table_names(include_views=True)


def install(**_: Any) -> None:
    """Put `AppRouter` ahead of the project's routers. Calling this again has no effect."""
    others = [each for each in router.routers if not isinstance(each, AppRouter)]
    router.routers = [AppRouter(), *others]
    # When a test overrides DATABASE_ROUTERS, a signal receiver in django.test resets the routers.
    # `_reinstall` must run after that receiver, so it must be connected later. The test runner imports
    # django.test after start-up but before it migrates, so `pre_migrate` calls this function again to
    # reconnect `_reinstall`.
    setting_changed.disconnect(_reinstall)
    setting_changed.connect(_reinstall)
    pre_migrate.connect(install)


def _reinstall(*, setting: str, **_: Any) -> None:
    if setting == "DATABASE_ROUTERS":
        install()


def _belongs_to_app(model: type[Model] | Model) -> bool:
    return model._meta.app_label == APP_LABEL


def _get_app_aliases() -> tuple[str, ...]:
    settings = conf.load()[0]
    return (settings.DATABASE, *settings.OUTBOX_DATABASES)
