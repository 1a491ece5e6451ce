"""Create the permissions and content types once, instead of after each test that commits."""

from collections.abc import Iterator

import pytest
from django.db import connection
from django.db.models.signals import post_migrate

KEPT_TABLES = {"auth_permission", "django_content_type"}


@pytest.fixture(scope="session")
def kept_permissions() -> Iterator[None]:
    """Exclude their tables from Django's flush. Request this after the test databases are created."""
    from django.contrib.contenttypes.management import create_contenttypes

    operations = type(connection.ops)
    sql_flush = operations.sql_flush

    def flush_others(ops, style, tables, **options):
        return sql_flush(ops, style, [name for name in tables if name not in KEPT_TABLES], **options)

    post_migrate.disconnect(dispatch_uid="django.contrib.auth.management.create_permissions")
    post_migrate.disconnect(create_contenttypes)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(operations, "sql_flush", flush_others)
        yield
