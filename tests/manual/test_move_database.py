"""The page about moves and restores, run on real copies and checked against the receiver's log."""

import json
import os
import shlex
import subprocess
from contextlib import suppress
from datetime import timedelta
from unittest.mock import patch

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError, connections, transaction
from django.utils import timezone

from scripts.servers.postgres import find_bin
from scripts.services import Postgres
from tests.support.actions.builders import OPERATOR
from tests.support.backups import databases, get_url
from tests.support.commands import confirm, run
from tests.support.databases import made
from tests.support.manual import find_example
from tests.support.pipeline.factories import TenantFactory, emit_for
from tests.support.pipeline.receiver import reply
from tests.support.waiting import wait_for
from webhooks_app import cancel_event, emit_many, endpoints
from webhooks_app.actions import restore as restoring
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.fan_out.match import plan_batch
from webhooks_app.repairs import withdraw_events
from webhooks_app.tenants import remove_tenant
from webhooks_app.worker import inline

__all__ = ["databases"]

PAGE = "howto/move-database.md"
OUTBOXES = ["default", "second"]
pytestmark = [pytest.mark.django_db(transaction=True, databases=OUTBOXES), pytest.mark.slow]


@pytest.fixture(autouse=True)
def _configure(settings, _reset_project, wait, receiver):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": OUTBOXES, "UNPROVEN_RATE_LIMIT": None}


@pytest.fixture
def empty_url(postgres_url):
    with made(postgres_url) as url:
        yield url


def manage(text, **replacements):
    """Run the page's commands in the block that contains `text`, and return the last result."""
    for line in find_example(PAGE, text).source.splitlines():
        result = run(*(replacements.get(word, word) for word in shlex.split(line)[2:]))
    return result


def shell(script, old, new):
    path = f"{find_bin()}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "OLD": old, "NEW": new}
    command = ["bash", "-o", "pipefail", "-c", script]
    result = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=False, timeout=120
    )
    assert (result.returncode, result.stderr) == (0, "")


def run_shell_example(text, old, new):
    shell(find_example(PAGE, text).source, old, new)


def check_sequences():
    """Return the doctor's statement for each sequence that it names."""
    lines = manage("webhooks_doctor").out.splitlines()
    assert not [line for line in lines if "not checked" in line and "databases" in line]
    return {
        line.partition("the sequence ")[2].split()[0].removeprefix("public."): fix.partition("database: ")[2]
        for line, fix in zip(lines, [*lines[1:], ""], strict=True)
        if "the sequence " in line
    }


def add_endpoint(tenant, **options):
    return endpoints.create(f"https://hooks.example.com/{tenant}", ["*"], tenant=tenant, **options).endpoint


def send(tenant, count=1, **options):
    return [event.id for event in emit_for(tenant, count, **options)]


class Shop:
    """An installation with delivered events, and with retries that wait during the move."""

    def __init__(self, receiver, wait):
        self._receiver = receiver
        self._wait = wait
        self.endpoint = add_endpoint("acme", ordering="subject")
        self.sent = send("acme", 2, owner=("order", 1))
        wait(seconds=0)
        receiver.script(self.endpoint, reply(500))
        self.sent += send("acme", 2, owner=("order", 1))
        wait(seconds=0)
        assert Delivery.objects.filter(state="pending").count() == 2
        del receiver.requests[2:]

    def assert_continues(self):
        self.sent += send("acme", 2, owner=("order", 1))
        self._wait(minutes=5)
        bodies = [json.loads(request.body) for request in self._receiver.requests]
        assert [(body["sequence"], body["id"]) for body in bodies] == list(enumerate(self.sent, 1))
        assert Delivery.objects.filter(state="delivered").count() == 6


@pytest.mark.pg
@pytest.mark.parametrize("option", ["", "--exclude-table-data=webhooks_app_attempt"])
def test_move_with_a_dump(empty_url, databases, receiver, wait, option):
    shop = Shop(receiver, wait)
    script = find_example(PAGE, 'custom "$OLD"').source.replace("pg_dump", f"pg_dump {option}")
    shell(script, get_url("default"), empty_url)
    databases.point("default", empty_url)
    assert check_sequences() == {}
    shop.assert_continues()


@pytest.fixture
def servers():
    with Postgres(settings={"wal_level": "logical", "fsync": "off"}) as old, Postgres(durable=False) as new:
        yield old, new


@pytest.mark.pg
@pytest.mark.parametrize("fixed_by", ["the page", "the doctor"])
def test_move_with_logical_replication(servers, databases, receiver, wait, fixed_by):
    old, new = servers
    run_shell_example('custom "$OLD"', get_url("default"), old.url)
    databases.point("default", old.url)
    shell('pg_dump --schema-only "$OLD" | psql "$NEW"', old.url, new.url)
    old.sql("CREATE PUBLICATION move FOR ALL TABLES")
    new.sql(f"CREATE SUBSCRIPTION move CONNECTION '{old.url}' PUBLICATION move")
    shop = Shop(receiver, wait)

    old.sql("ALTER SYSTEM SET default_transaction_read_only = on")
    old.sql("SELECT pg_reload_conf()")
    unfinished = "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate <> 'r'"
    wait_for(lambda: new.sql(unfinished) == "0", 120)
    wait_for(lambda: new.sql("SELECT count(*) FROM webhooks_app_attempt") == "3")
    new.sql("DROP SUBSCRIPTION move")
    databases.point("default", new.url)
    statements = check_sequences()
    tables = ("auditentry", "delivery", "endpoint", "endpointsecret", "event", "outboxentry")
    assert statements.keys() >= {f"webhooks_app_{table}_id_seq" for table in tables}
    if fixed_by == "the page":
        run_shell_example("pg_sequences", old.url, new.url)
    else:
        new.sql(" ".join(statements.values()))

    assert check_sequences() == {}
    shop.assert_continues()


@pytest.mark.pg
def test_move_from_sqlite(empty_url, databases, receiver, wait, tmp_path):
    databases.point("default", f"sqlite:///{tmp_path}/shop.sqlite3")
    run("migrate")
    shop = Shop(receiver, wait)
    file = {"webhooks.json": str(tmp_path / "webhooks.json")}
    assert manage("dumpdata", **file).code == 0
    databases.point("default", empty_url)
    assert manage("loaddata", **file).code == 0
    assert check_sequences() == {}
    shop.assert_continues()


@pytest.mark.pg
def test_give_the_app_a_database_of_its_own(empty_url, databases, receiver, wait, settings):
    databases.back_up("default")()
    shop = Shop(receiver, wait)
    old_url = get_url("default")
    run_shell_example("--exclude-table-data", old_url, empty_url)
    project = {"DATABASES": {}, "WEBHOOKS": dict(settings.WEBHOOKS)}
    # The tests can use only the aliases that they started with.
    exec(find_example(PAGE, "DATABASE_ROUTERS").source.replace('"webhooks"', '"second"'), project)
    databases.point("second", empty_url)
    settings.DATABASE_ROUTERS = project["DATABASE_ROUTERS"]
    settings.WEBHOOKS = project["WEBHOOKS"]
    assert check_sequences() == {}
    run_shell_example("TRUNCATE", old_url, empty_url)

    assert "No migrations to apply" in run("migrate", database="second").out
    assert (Endpoint.objects.using("default").count(), Endpoint.objects.count()) == (0, 1)
    shop.assert_continues()
    prune(now=timezone.now() + timedelta(days=400))
    assert [OutboxEntry.objects.using(alias).count() for alias in OUTBOXES] == [0, 0]


@pytest.mark.pg
@pytest.mark.parametrize("is_fixed", [True, False])
def test_copy_without_the_events(empty_url, databases, receiver, wait, is_fixed):
    acme = add_endpoint("acme")
    globex = add_endpoint("globex")
    shell(
        f'psql "$OLD" -c "SELECT setval(\'{Event._meta.db_table}_id_seq\', 1, false)"', get_url("default"), ""
    )
    endpoints.pause(acme)
    send("acme", 3)
    wait(seconds=0)
    script = 'pg_dump --exclude-table-data="webhooks_app_event*" "$OLD" | psql "$NEW"'
    shell(script, get_url("default"), empty_url)
    databases.point("default", empty_url)

    [(name, statement)] = check_sequences().items()
    assert name == "webhooks_app_event_id_seq"
    if is_fixed:
        connections["default"].cursor().execute(statement).close()
    sent = send("globex", 3)
    wait(seconds=0)
    endpoints.resume(acme)
    wait(seconds=1)
    assert (receiver.ids(acme), receiver.ids(globex)) == ([], sent)
    assert {attempt.error for attempt in Attempt.objects.filter(endpoint=acme)} == {"event_unavailable"}


@pytest.mark.parametrize("using", OUTBOXES)
def test_restore_repeats_no_sequence_number(databases, receiver, wait, using):
    add_endpoint("acme")

    def emit_all(*numbers):
        """Return the sequence numbers that the receiver gets from each way of numbering events."""
        receiver.requests.clear()
        for number in numbers:
            send("acme", type=f"single.n{number}", using=using, owner=("order", number))
            send("acme", type=f"subject.n{number}", using=using, subject=f"account/{number}")
            with transaction.atomic(using=using):
                event = {"type": f"many.n{number}", "data": {}, "tenant": "acme", "owner": ("cart", number)}
                emit_many([event, event], using=using)
        wait(seconds=1)
        bodies = [json.loads(request.body) for request in receiver.requests]
        return sorted((body["type"], body["sequence"]) for body in bodies)

    emit_all("1")
    restore = databases.back_up(using)
    emit_all("1", "2")
    restore()

    assert manage("webhooks_advance_sequences").code == 0

    expected = {
        "many.n1": (3, 4, 5, 6),
        "many.n2": (1, 2, 3, 4),
        "single.n1": (2, 3),
        "single.n2": (1, 2),
        "subject.n1": (2, 3),
        "subject.n2": (1, 2),
    }
    assert sorted(emit_all("1", "2") + emit_all("1", "2")) == [
        (name, 1_000_000 + number) for name, numbers in expected.items() for number in numbers
    ]


@pytest.mark.parametrize("retries", [0, 1])
def test_restore_repeats_no_mcp_message_id(databases, receiver, wait, retries):
    endpoint = add_endpoint("acme", format="mcp")
    receiver.script(endpoint, *[reply(500)] * retries)
    send("acme", retries)
    wait(seconds=0)
    restore = databases.back_up("default")
    send("acme", 10)
    wait(seconds=0)
    restore()

    assert manage("webhooks_advance_sequences").code == 0
    send("acme", 10)
    wait(minutes=1)
    event_ids = [json.loads(request.body)["eventId"] for request in receiver.requests]
    assert len(event_ids) == 20 + 2 * retries
    pairs = set(zip(receiver.ids(), event_ids, strict=True))
    assert len(set(receiver.ids())) == len(pairs) == 20 + retries
    assert check_sequences() == {}


def test_restore_only_the_delivery_database(databases, receiver, wait, monkeypatch):
    monkeypatch.setattr(restoring, "BATCH_SIZE", 2)
    endpoint = add_endpoint("acme", ordering="fifo")
    start = timezone.now()
    later = {"using": "second", "deliver_at": start + timedelta(hours=1)}
    send("acme", 3, using="second")
    [known_reminder] = send("acme", **later)
    wait(seconds=0)
    endpoints.pause(endpoint)
    send("acme", type="card.deleted", using="second")
    wait(seconds=0)
    restore = databases.back_up("default")

    lost = send("acme", 3, using="second", owner=("order", 1)) + send("acme", 2, using="second", subject="a")
    [lost_reminder] = send("acme", **later)
    send("acme", type="card.deleted", using="second")
    send("acme", using="second", identity="erased")
    wait(seconds=0)
    for reminder in (known_reminder, lost_reminder):
        assert cancel_event(reminder, tenant="acme", using="second")
    withdraw_events("card.deleted", since=start)
    run("webhooks_erase", "--identity=erased", "--all-tenants", "--yes")
    wait(seconds=0)
    restore()
    receiver.requests.clear()

    manage("webhooks_advance_sequences")
    endpoints.resume(endpoint)
    preview = manage("webhooks_recover_outbox")
    assert preview.out.startswith("Events to send from second: 5\n  The oldest was emitted at 20")
    assert "Canceled or withdrawn, and not sent: 4\n" in preview.out
    assert not OutboxEntry.objects.using("second").filter(dispatched_at=None).exists()
    assert confirm(preview).out.startswith("Events queued from second: 5\n")
    for _ in range(3):
        wait(hours=1)

    assert receiver.ids() == lost
    assert [json.loads(request.body)["sequence"] for request in receiver.requests] == [1, 2, 3, 1, 2]
    assert not Delivery.objects.exclude(state__in=["delivered", "cancelled"]).exists()
    assert confirm(preview).out == "Events queued from second: 0\n"
    prune(now=timezone.now() + timedelta(days=400))
    assert not OutboxEntry.objects.using("second").exists()


def test_recovery_continues_an_unfinished_fan_out(databases, receiver, wait):
    hooks = [add_endpoint("acme"), endpoints.create("https://hooks.example.com/b", ["*"], tenant="acme")[0]]
    sent = send("acme", using="second")
    with patch.object(batch, "plan_batch", lambda *arguments: plan_batch(*arguments, size=1)):
        batch.fan_out_batch("default", "second")
    restore = databases.back_up("default")
    wait(seconds=0)
    restore()
    receiver.requests.clear()

    confirm(manage("webhooks_recover_outbox"))
    wait(seconds=1)
    assert [receiver.ids(hook) for hook in hooks] == [sent, sent]


def test_recovery_keeps_to_the_times_of_events(databases, receiver, wait):
    """An event is late but sent after three days. It skips a newer endpoint, and is not sent once expired."""
    endpoint = add_endpoint("acme")
    restore = databases.back_up("default")
    sent = send("acme", using="second")
    send("acme", using="second", expires_at=timezone.now() + timedelta(days=1))
    wait(seconds=0)
    wait(days=3)
    restore()
    receiver.requests.clear()

    endpoints.create("https://hooks.example.com/new", ["order.*"], tenant="acme")
    confirm(manage("webhooks_recover_outbox"))
    wait(seconds=1)
    assert receiver.ids() == receiver.ids(endpoint) == sent


@pytest.mark.parametrize("removal", ["erase", "withdraw"])
def test_recovery_respects_what_only_the_delivery_database_records(databases, receiver, wait, removal):
    endpoint = add_endpoint("acme")
    endpoints.pause(endpoint)
    start = timezone.now()
    send("acme", using="second")
    wait(seconds=0)
    restore_outbox = databases.back_up("second")
    if removal == "erase":
        run("webhooks_erase", "--tenant=acme", "--yes")
    else:
        withdraw_events("order.paid", since=start)
    restore_outbox()

    assert confirm(manage("webhooks_recover_outbox")).out == "Events queued from second: 0\n"
    endpoints.resume(endpoint)
    wait(seconds=1)
    assert receiver.requests == []


def test_recovery_waits_for_a_repeated_erasure(databases, receiver, wait):
    endpoints.create("https://hooks.example.com/platform", ["order.*"], platform=True)
    restore = databases.back_up("default")
    send("acme", using="second")
    kept = send("globex", using="second")
    wait(seconds=0)
    restore()
    receiver.requests.clear()

    remove_tenant("acme")
    with pytest.raises(CommandError, match="an erasure or a withdrawal has not finished"):
        call_command("webhooks_recover_outbox", "--yes")
    inline.run_jobs()
    confirm(manage("webhooks_recover_outbox"))
    wait(seconds=1)
    assert receiver.ids() == kept


def test_interrupted_recovery_can_be_repeated(databases, receiver, wait, monkeypatch):
    monkeypatch.setattr(restoring, "BATCH_SIZE", 2)
    add_endpoint("acme", ordering="fifo")
    restore = databases.back_up("default")
    sent = send("acme", 5, using="second")
    wait(seconds=0)
    restore()
    receiver.requests.clear()

    def fail_after_first_batch(execute, sql, *arguments):
        if sql.startswith("SELECT") and '"public_id" IN' in sql and sent[2] in arguments[0]:
            raise OperationalError
        return execute(sql, *arguments)

    with connections["default"].execute_wrapper(fail_after_first_batch), suppress(OperationalError):
        restoring.recover_outbox(OPERATOR, "second", dry_run=False)
    assert confirm(manage("webhooks_recover_outbox")).out.startswith("Events queued from second: 3\n")
    wait(seconds=1)
    assert receiver.ids() == sent


def test_recovery_without_a_separate_outbox(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default"]}
    assert manage("webhooks_recover_outbox").out.startswith("There is no separate outbox")


def test_restore_only_an_outbox(databases, receiver, wait):
    """The new entries have the primary keys of the lost ones, whose events are pruned first."""
    TenantFactory(id="brief", retention_days=1)
    endpoint = add_endpoint("acme")
    endpoints.pause(endpoint)
    restore = databases.back_up("second")
    send("brief", 3, using="second")
    send("acme", using="second")
    wait(seconds=0)
    restore()

    manage("webhooks_advance_sequences")
    sent = send("acme", 3, using="second") + send("acme", using="second")
    wait(seconds=0)
    wait(hours=25)
    assert prune().events == 3
    endpoints.resume(endpoint)
    wait(seconds=1)
    assert receiver.ids() == sent
    assert Delivery.objects.exclude(state="delivered").get().last_error == "event_unavailable"
    prune(now=timezone.now() + timedelta(days=400))
    assert (Event.objects.count(), OutboxEntry.objects.using("second").count()) == (0, 0)
