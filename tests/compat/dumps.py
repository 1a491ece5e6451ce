"""Write and restore SQL dumps of the databases that the releases filled."""

import gzip
import re
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg

from scripts.servers.postgres import find_bin
from tests.support.databases import made

TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d([ T])\d\d:\d\d:\d\d")


def connect(url: str) -> Any:
    if url.startswith("sqlite"):
        return closing(sqlite3.connect(url.removeprefix("sqlite:///"), timeout=20))
    return psycopg.connect(url, autocommit=True)


def dump(url: str, path: Path) -> None:
    if url.startswith("sqlite"):
        with connect(url) as connection:
            sql = "\n".join(connection.iterdump())
    else:
        command = [find_bin() / "pg_dump", "--inserts", "--no-owner", "--no-privileges", url]
        # Session settings differ between server versions, and only psql understands backslash commands.
        sql = re.sub(r"(?m)^(SET |\\|--).*\n", "", subprocess.check_output(command, encoding="utf-8"))
    path.write_bytes(gzip.compress(sql.encode(), mtime=0))


def restore(url: str, path: Path, *, shift: timedelta, port: int) -> None:
    """Load a dump with the receiver's port replaced and all timestamps shifted, so that it never expires.

    Payloads are dumped in hexadecimal and stay unchanged.
    """

    def shifted(match: re.Match[str]) -> str:
        return (datetime.fromisoformat(match[0]) + shift).isoformat(match[1], "seconds")

    sql = TIMESTAMP.sub(shifted, gzip.decompress(path.read_bytes()).decode())
    sql = re.sub(r"(?<=hooks\.customer\.com:)\d+", str(port), sql)
    with connect(url) as connection:
        (connection.executescript if url.startswith("sqlite") else connection.execute)(sql)


@contextmanager
def copied(url: str) -> Iterator[str]:
    """Copy a database that is not in use, and yield the URL of the copy."""
    if url.startswith("sqlite"):
        with connect(url) as source, connect(f"{url}-copy") as target:
            source.backup(target)
        yield f"{url}-copy"
    else:
        with made(url, template=url.rpartition("/")[2]) as copy_url:
            yield copy_url


def read_tables(url: str) -> dict[str, list[dict[str, Any]]]:
    """Return the rows of all of the app's tables."""
    catalog = (
        "name FROM sqlite_master WHERE type = 'table'"
        if url.startswith("sqlite")
        else "tablename FROM pg_tables"
    )
    tables = {}
    with connect(url) as connection:
        for (name,) in connection.execute(f"SELECT {catalog}").fetchall():
            if name.startswith("webhooks_app_"):
                cursor = connection.execute(f"SELECT * FROM {name}")
                columns = [column[0] for column in cursor.description]
                rows = [dict(zip(columns, row, strict=True)) for row in cursor]
                tables[name.removeprefix("webhooks_app_")] = rows
    return tables
