"""When a snapshot can explain late events, and how its holder is named."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from webhooks_app.core.monitoring.old_snapshots import (
    HolderKind,
    OldestSnapshot,
    can_delay_events,
    describe_snapshot,
)

NOW = datetime(2030, 1, 1, tzinfo=UTC)
BACKUP = OldestSnapshot(
    HolderKind.PROCESS, 42, "pg_dump", "shop", NOW - timedelta(minutes=5), 10_000, 100_000
)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param({}, True, id="at every threshold"),
        pytest.param({"since": None}, True, id="hidden start"),
        pytest.param({"dead_rows": 99_999, "age_transactions": 10**8}, False, id="few events, busy server"),
        pytest.param({"dead_rows": 10**7, "age_transactions": 9_999}, False, id="large tables, new snapshot"),
        pytest.param({"since": NOW - timedelta(seconds=299)}, False, id="short report, busy server"),
    ],
)
def test_snapshot_must_be_old_and_have_many_dead_rows(changes, expected):
    assert can_delay_events(replace(BACKUP, **changes), NOW) is expected


def test_advice_names_the_holder_and_its_age():
    assert describe_snapshot("default", BACKUP, NOW) == (
        'An old snapshot may be slowing the workers down: process 42 (application "pg_dump", database '
        '"shop") has kept PostgreSQL from removing dead rows for 5 min and 10,000 transactions, and the '
        "queue in database default has about 100,000 of them. "
        'See "Backups and long transactions" in the manual.'
    )


def test_advice_omits_what_is_unknown():
    advice = describe_snapshot("default", replace(BACKUP, name="", since=None), NOW)
    assert 'process 42 (database "shop") has' in advice
    assert "for 10,000 transactions" in advice


@pytest.mark.parametrize("kind", HolderKind)
def test_names_are_escaped_and_truncated(kind):
    name = "a\nb\x1b[2J\u202e" + "x" * 200
    advice = describe_snapshot("default", replace(BACKUP, kind=kind, name=name, database=name), NOW)
    assert advice.isprintable()
    assert "x" * 65 not in advice
