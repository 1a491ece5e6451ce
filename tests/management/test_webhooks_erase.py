"""`webhooks_erase` only counts events unless --yes is passed."""

import pytest

from tests.support.actions.builders import make_event
from tests.support.commands import run
from webhooks_app.actions.jobs import runner
from webhooks_app.models import AuditEntry, Event, Job, OutboxEntry

pytestmark = pytest.mark.django_db

COMMAND = "webhooks_erase"


def test_without_yes_nothing_changes():
    make_event()
    result = run(COMMAND, "--tenant", "acme")
    assert (result.code, result.out) == (
        0,
        "This covers the whole tenant acme.\n"
        "1 events have payloads; run again with --yes to erase the payloads\n",
    )
    assert OutboxEntry.objects.count() == 1
    assert not Job.objects.exists()


def test_yes_waits_for_the_job():
    make_event(identity_id="ann"), make_event(identity_id="bob")
    result = run(COMMAND, "--tenant", "acme", "--identity", "ann", "--yes")
    assert (result.code, result.out.splitlines()[-1]) == (0, "1 payloads removed")
    assert OutboxEntry.objects.count() == 1
    assert AuditEntry.objects.latest("pk").actor_id == COMMAND


def test_job_claimed_by_another_worker(monkeypatch):
    make_event()
    results = [False, False]
    turn = runner.run_batch
    monkeypatch.setattr(runner, "CLAIMED_POLL_SECONDS", 0)
    monkeypatch.setattr(runner, "run_batch", lambda *given: results.pop() if results else turn(*given))
    assert run(COMMAND, "--tenant", "acme", "--yes").out.endswith("\n1 payloads removed\n")


def test_invalid_arguments_and_failed_job():
    for flags in ([], ["--yes"]):
        assert (
            run(COMMAND, *flags).fault
            == "Specify at least one of --tenant, --owner, --event, --identity, --subject and --channel."
        )
    assert "--tenant must have 1 to 128 characters" in run(COMMAND, "--tenant", "x" * 129).fault
    make_event()
    Event.objects.update(outbox_alias="gone")
    result = run(COMMAND, "--tenant", "acme", "--yes")
    assert (result.code, result.out) == (1, "This covers the whole tenant acme.\n")
    assert "failed: outbox_unreachable: gone (ConnectionDoesNotExist); make these DATABASES" in result.fault


def test_owners_and_event_ids():
    events = [make_event(owner_kind="order", owner_id=f"a/{number}") for number in range(4)]
    owners = ["--owner", "order/a/0", "--owner", "order/a/1"]
    assert run(COMMAND, *owners, "--all-tenants", "--yes").out.endswith("\n2 payloads removed\n")
    assert run(COMMAND, "--event", events[2].public_id, "--yes").out.endswith("\n1 payloads removed\n")
    assert OutboxEntry.objects.get().event_id == events[3].public_id
    assert "--owner must have a kind and an ID" in run(COMMAND, "--owner", "42").fault
