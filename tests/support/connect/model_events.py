"""Connect the test models, and read their events."""

import json
from typing import Any

import pytest
from django.db import connection

from tests.support.connect.models import Order, Tag
from webhooks_app import connect_model
from webhooks_app.models import OutboxEntry

EVENTS = {action: action for action in ("created", "updated", "deleted")}


def names(relation: str) -> Any:
    return lambda row: "".join(sorted(each.name for each in getattr(row, relation).all()))


def connect(serializer: Any, model: Any = Order, **options: Any) -> None:
    connect_model(model, serializer=serializer, **{"events": EVENTS, **options})


def events() -> list[tuple[str, Any]]:
    return [(row.type, json.loads(bytes(row.body))["data"]) for row in OutboxEntry.objects.order_by("id")]


def updates() -> list[Any]:
    return [data for event_type, data in events() if event_type == "updated"]


def update_with_sql(model: Any, **values: Any) -> None:
    """Update all rows of a table behind the back of the ORM."""
    assignments = ", ".join(f"{column} = %s" for column in values)
    with connection.cursor() as cursor:
        cursor.execute(f"UPDATE {model._meta.db_table} SET {assignments}", list(values.values()))


def count_queries(write: Any) -> int:
    """Return the number of statements that a function runs, apart from SQLite's BEGIN."""
    statements = []

    def record(execute: Any, sql: str, *arguments: Any) -> Any:
        statements.append(sql)
        return execute(sql, *arguments)

    with connection.execute_wrapper(record):
        write()
    return sum(not sql.startswith("BEGIN") for sql in statements)


@pytest.fixture
def tags(tables: None) -> list[Tag]:
    return [Tag.objects.create(name=name) for name in "ab"]
