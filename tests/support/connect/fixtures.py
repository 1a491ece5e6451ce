"""Fixtures for the tests of emitting and of model events."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.apps.registry import Apps
from django.core.management.color import no_style
from django.db import connection

from tests.support.connect.models import registry


@pytest.fixture
def listen() -> Iterator[Any]:
    """Return a function that connects a signal receiver. The app's receivers run after it, unless `last`."""
    connected = []

    def connect(signal, sender, function, *, last=False):
        signal.connect(function, sender=sender, weak=False)
        if not last:
            # The app's receivers stay connected from earlier tests.
            signal.receivers.insert(0, signal.receivers.pop())
        connected.append((signal, sender, function))

    yield connect
    for signal, sender, function in connected:
        signal.disconnect(function, sender=sender)


@pytest.fixture(scope="module")
def table_names(django_db_setup: None, django_db_blocker: Any) -> Iterator[list[str]]:
    """Create the tables of `tests.support.connect.models`."""
    yield from create_tables(registry, django_db_blocker)


def create_tables(registry: Apps, django_db_blocker: Any) -> Iterator[list[str]]:
    """Yield the names of a registry's tables while they exist."""
    models = [model for model in registry.get_models() if not model._meta.proxy]
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        for model in models:
            editor.create_model(model)
    yield sorted({model._meta.db_table for model in registry.get_models(include_auto_created=True)})
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        for model in reversed(models):
            editor.delete_model(model)


@pytest.fixture
def tables(table_names: list[str], transactional_db: Any) -> Iterator[None]:
    """Empty the tables after the test, because Django's flush knows only the installed apps."""
    yield
    statements = connection.ops.sql_flush(no_style(), table_names, reset_sequences=True)
    connection.ops.execute_sql_flush(statements)
