"""A MariaDB project that starts with its outbox in PostgreSQL, and then moves the outbox to MariaDB."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from scripts.services import MariaDB
from tests.support.databases import made

from .clients import place_order
from .host import POLL, WSGI, CommandFailed, Host, locked_versions, started
from .scenarios import deliver

pytestmark = [pytest.mark.hosts, pytest.mark.once]

IMPORTS = "import os; from django.db.transaction import atomic; from webhooks_app import emit\n"
EMIT_NUMBERED = "print(emit('order.noted', {}, tenant='acme', owner=('order', 1)).sequence)"


@pytest.fixture(scope="module")
def host(wheel: Path, postgres_url: str, stack: ExitStack) -> Host:
    host = Host(
        "mysql_outbox",
        stack,
        DATABASE_URL=stack.enter_context(started(MariaDB)).url,
        WEBHOOKS_DATABASE_URL=stack.enter_context(made(postgres_url)),
    )
    host.install(wheel, "PyMySQL>=1.1,<2", "gunicorn", extras=["postgres"], pins=locked_versions())
    host.migrate("webhooks")
    assert host.shell(f"{IMPORTS}with atomic(using='webhooks'): {EMIT_NUMBERED}") == "1"
    host.environment["HAS_SWITCHED"] = "1"
    assert "No migrations to apply" in host.manage("migrate")
    host.manage("webhooks_copy_sequences", "webhooks", "default")
    host.start(WSGI, POLL)
    return host


def test_checks_pass(host: Host):
    assert "no issues" in host.manage("check", "--database=default", "--fail-level=WARNING")


def test_only_committed_events_are_delivered(host: Host):
    place_order(host, "declined", declined=True)
    deliver(host, "grüner Tee")
    host.wait_for(lambda: host.received("order.created", "grüner Tee"))
    assert host.received("order.paid", "declined") == host.received("order.created", "declined") == []
    assert "Traceback" not in host.logs()


def test_crash_loses_no_committed_event(host: Host):
    with pytest.raises(CommandFailed):
        host.shell(f"{IMPORTS}with atomic(): Order.objects.create(item='before'); os.kill(os.getpid(), 9)")
    with pytest.raises(CommandFailed):
        host.shell(
            f"{IMPORTS}from django.db.transaction import on_commit\n"
            "with atomic(): on_commit(lambda: os.kill(os.getpid(), 9)); Order.objects.create(item='after')"
        )
    host.wait_for(lambda: host.received("order.created", "after"))
    assert host.received("order.created", "before") == []


def test_sequence_numbers_continue(host: Host):
    assert host.shell(f"{IMPORTS}with atomic(): {EMIT_NUMBERED}") == "2"
