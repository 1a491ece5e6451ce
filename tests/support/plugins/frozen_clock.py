"""Stop the clock for tests without threads, so that their results do not depend on the machine's speed.

Another thread or process can see only committed rows. A test whose transaction is rolled back therefore runs
the app in its own thread. It gets the frozen clock unless it has the `real_clock` marker.
"""

from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import count

import pytest
from django.apps import apps
from django.db import connections
from django.db.models.functions import Now
from django.utils import timezone

from tests.support.plugins.tiers import waits_in_real_time

REAL_CLOCK_MARKERS = {"real_clock", "chaos", "browser"}


class FrozenClock:
    """The time at which a test began. Each reading adds a microsecond, to keep timestamps in order."""

    def __init__(self):
        now = datetime.now(UTC)
        # The API rounds to milliseconds, so the readings must cross one at the same point in every run.
        self._start = now.replace(microsecond=now.microsecond // 1000 * 1000)
        self._readings = count(1)
        self._lease_starts = {}

    def now(self):
        return self._start + timedelta(microseconds=next(self._readings))

    def install(self, monkeypatch):
        """Replace Django's clock, the database's clock and the time that passes during a lease."""
        from webhooks_app.db.dialect import get_dialect
        from webhooks_app.pipeline.work import Lease

        monkeypatch.setattr(timezone, "now", self.now)
        # Without a time from the database, the app reads Django's clock, as it always does on SQLite.
        monkeypatch.setattr(type(get_dialect(connections["default"])), "now_sql", "NULL")
        monkeypatch.setattr(Lease, "now", lambda lease, _: self._read_during(lease))
        monkeypatch.setattr(Lease, "seconds", lambda lease, _: self._read_during(lease).timestamp())
        self._replace_column_defaults(monkeypatch)

    def _replace_column_defaults(self, monkeypatch):
        """Fill in the columns whose default is the database's time, in the ORM and in raw statements."""
        from webhooks_app import events, testing
        from webhooks_app.db.transactions import Tx
        from webhooks_app.pipeline.emitting import broadcasts

        fields = _find_timestamp_fields()
        insert = Tx.insert

        def insert_with_times(tx, table, types, rows, **options):
            missing = {
                field.column: "timestamptz"
                for field in fields
                if field.model._meta.db_table == table
                and not types.keys() & {field.column, f'"{field.column}"'}
            }
            if missing:
                rows = [(*row, *[self.now()] * len(missing)) for row in rows]
            insert(tx, table, {**types, **missing}, rows, **options)

        monkeypatch.setattr(Tx, "insert", insert_with_times)
        for field in fields:
            monkeypatch.setitem(vars(field), "get_default", self.now)
        for module in (events, testing, broadcasts):
            monkeypatch.setattr(module, "append_to_outbox", append_at_current_time)

    def _read_during(self, lease):
        now = self.now()
        return lease.claimed_at + (now - self._lease_starts.setdefault(lease.token, now))


@cache
def _find_timestamp_fields():
    models = apps.get_app_config("webhooks_app").get_models()
    return [field for model in models for field in model._meta.fields if isinstance(field.db_default, Now)]


def append_at_current_time(alias, drafts, settings):
    """Write to the outbox, and replace the database's `recorded_at` with `timezone.now()`."""
    from webhooks_app.pipeline.emitting.emit import append_to_outbox

    refs = append_to_outbox(alias, drafts, settings)
    connection = connections[alias]
    now = connection.ops.adapt_datetimefield_value(timezone.now())
    # The driver's cursor keeps this statement out of query counts.
    with closing(connection.create_cursor()) as cursor:
        cursor.executemany(
            "UPDATE webhooks_app_outboxentry SET recorded_at = %s WHERE event_id = %s",
            [(now, ref.id) for ref in refs if ref.created],
        )
    return refs


def pytest_configure(config):
    """Register the marker."""
    config.addinivalue_line("markers", "real_clock: needs time to pass, or the database's own clock")


def has_frozen_clock(item):
    """Return whether a test runs in a transaction that is rolled back, and does not need the real clock."""
    if waits_in_real_time(item) or any(marker.name in REAL_CLOCK_MARKERS for marker in item.iter_markers()):
        return False
    if {"transactional_db", "live_server"} & set(item.fixturenames):
        return False
    marker = item.get_closest_marker("django_db")
    return not marker.kwargs.get("transaction") if marker else "db" in item.fixturenames


@pytest.fixture(autouse=True)
def _freeze_clock(request, monkeypatch):
    if has_frozen_clock(request.node):
        FrozenClock().install(monkeypatch)


@pytest.fixture
def replace_db_now(monkeypatch):
    """Return a function that replaces `db_now()` for this test.

    A module that is first imported meanwhile keeps the replacement, so that one stops faking after the test.
    """
    from webhooks_app.conf import current
    from webhooks_app.db import transactions

    functions = [transactions.db_now]
    monkeypatch.setattr(transactions, "db_now", lambda alias=None: functions[-1](alias or current().DATABASE))
    yield functions.append
    del functions[1:]
