"""Distinguish the rows of django-tenants' schemas, which share their models and primary keys."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from django.conf import settings
from django.db import connections, router
from django.db.models import Model


def get_active_schema(using: str) -> str | None:
    """Return the active tenant's schema, or None if there is none."""
    schema: str | None = getattr(connections[using], "schema_name", None)
    return schema if schema and schema != getattr(settings, "PUBLIC_SCHEMA_NAME", "public") else None


def get_schema(model: type[Model], using: str) -> str | None:
    """Return the active tenant's schema, or None if there is none or all tenants share the model's table."""
    schema = get_active_schema(using)
    if schema is None:
        return None
    with suppress(KeyError):  # With several types of tenant, `schema_context()` leaves the type unknown.
        if not router.allow_migrate_model(using, model):
            return None
    return schema


def get_active_tenant(using: str) -> Any:
    """Return the tenant that django-tenants has activated, or None without that package."""
    connection: Any = connections[using]
    return connection.tenant if hasattr(connection, "set_tenant") else None


@contextmanager
def activate_tenant(tenant: Any, using: str) -> Iterator[None]:
    """Run a block with a result of `get_active_tenant()` as the active tenant."""
    connection: Any = connections[using]
    previous = get_active_tenant(using)
    if tenant is previous:
        yield
        return
    connection.set_tenant(tenant)
    try:
        yield
    finally:
        connection.set_tenant(previous)


def reset_tenant(connection: Any) -> None:
    """Return a connection to the public schema, if django-tenants is installed."""
    if hasattr(connection, "set_schema_to_public"):
        connection.set_schema_to_public()


@contextmanager
def activate_shared_schema(using: str) -> Iterator[None]:
    """Run a block in the public schema. This requires django-tenants."""
    connection: Any = connections[using]
    previous = connection.tenant
    connection.set_schema_to_public()
    try:
        yield
    finally:
        connection.set_tenant(previous)
