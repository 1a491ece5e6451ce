"""The tables of this folder's models, in place of those of the other tests."""

import pytest

from tests.support.connect.fixtures import create_tables

from .models import registry


@pytest.fixture(scope="module")
def table_names(django_db_setup, django_db_blocker):
    yield from create_tables(registry, django_db_blocker)
