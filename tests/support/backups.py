"""Replace the database behind an alias, as a move or a restore does."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import environ
import pytest
from django.db import connections
from django.db.utils import load_backend

from tests.support.databases import made


def get_url(alias: str) -> str:
    """Return the URL of an alias on PostgreSQL."""
    return "postgres://{USER}:{PASSWORD}@{HOST}:{PORT}/{NAME}".format(**connections[alias].settings_dict)


class Databases:
    """The test's databases, which are put back when it ends."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder

    def point(self, alias: str, url: str) -> None:
        """Make an alias lead to another database."""
        config = connections.configure_settings({"default": environ.Env.db_url_config(url)})["default"]
        self._stack.callback(_replace, alias, connections[alias])
        _replace(alias, load_backend(config["ENGINE"]).DatabaseWrapper(config, alias))

    def back_up(self, alias: str) -> Callable[[], None]:
        """Copy a database, and return a function that restores the copy."""
        connection = connections[alias]
        if connection.vendor == "sqlite":
            file = self._folder / f"{uuid4()}.sqlite3"
            with connection.cursor() as cursor:
                cursor.execute("VACUUM INTO %s", [str(file)])
            return partial(self.point, alias, f"sqlite:///{file}")
        connection.close()
        url = self._stack.enter_context(made(get_url(alias), template=connection.settings_dict["NAME"]))
        return partial(self.point, alias, url)


def _replace(alias: str, connection: Any) -> None:
    connections[alias].close()
    connections.settings[alias] = connection.settings_dict
    connections[alias] = connection


@pytest.fixture
def databases(transactional_db: None, tmp_path: Path) -> Iterator[Databases]:
    """Back up, restore and replace the databases."""
    with ExitStack() as stack:
        yield Databases(stack, tmp_path)
