"""Fixtures of the migrations' tests."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.databases import Database, made, reached
from webhooks_app.migrations._rollback import DISCARD_VARIABLE


@pytest.fixture(autouse=True)
def allow_deep_rollbacks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the tests reverse any migration."""
    monkeypatch.setenv(DISCARD_VARIABLE, "1")


@pytest.fixture
def postgres(postgres_url: str, django_db_blocker: Any) -> Iterator[Database]:
    """An empty PostgreSQL database."""
    with django_db_blocker.unblock(), made(postgres_url) as url, reached(url) as database:
        yield database


@pytest.fixture
def sqlite(tmp_path: Path, django_db_blocker: Any) -> Iterator[Database]:
    """An empty SQLite database."""
    url, options = f"sqlite:///{tmp_path}/migrating.sqlite3", {"init_command": "PRAGMA synchronous=OFF"}
    with django_db_blocker.unblock(), reached(url, OPTIONS=options) as database:
        yield database
