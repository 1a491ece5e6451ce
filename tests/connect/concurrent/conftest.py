"""The tables of this folder's models and of the models for bulk writes."""

from contextlib import closing, contextmanager

import pytest

from tests.connect.bulk.models import registry as bulk_registry
from tests.support.connect.fixtures import create_tables

from .models import registry
from .steps import Schedule


@pytest.fixture(scope="module")
def table_names(django_db_setup, django_db_blocker):
    create = contextmanager(create_tables)
    with create(registry, django_db_blocker) as names, create(bulk_registry, django_db_blocker) as bulk_names:
        yield [*names, *bulk_names]


@pytest.fixture
def schedule(tables):
    with closing(Schedule()) as schedule:
        yield schedule
