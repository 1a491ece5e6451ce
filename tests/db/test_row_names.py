"""Rows match their columns by position, so both sides must list the same names in the same order."""

import dataclasses
import inspect
import re

import pytest

from webhooks_app.destinations import config
from webhooks_app.ops import old_snapshots, sample, waits
from webhooks_app.pipeline.delays import release
from webhooks_app.pipeline.deliveries import ending
from webhooks_app.pipeline.emitting import deduplication
from webhooks_app.pipeline.events import payloads
from webhooks_app.pipeline.fan_out import entries, match
from webhooks_app.pipeline.fan_out import write as fan_out
from webhooks_app.pipeline.lease import claim, rows
from webhooks_app.pipeline.record import attempts
from webhooks_app.pipeline.record import write as record
from webhooks_app.pipeline.reporting import operational_events
from webhooks_app.pipeline.scheduling import bookmarks

PARENTHESES = re.compile(r"\([^()]*\)")


def list_columns(sql):
    """Return the names in a list of columns, or in a statement's outermost SELECT or RETURNING."""
    while PARENTHESES.search(sql):
        sql = PARENTHESES.sub("", sql)
    columns = sql.rpartition("RETURNING")[2].split("SELECT", 1)[-1]
    columns = re.split(r"\b(?:FROM|OFFSET)\b", columns)[0]
    return [re.findall(r"\w+", column)[-1] for column in columns.split(",")]


def list_fields(*row_classes):
    names = []
    for row_class in row_classes:
        is_dataclass = dataclasses.is_dataclass(row_class)
        names += (
            [field.name for field in dataclasses.fields(row_class)] if is_dataclass else row_class._fields
        )
    return names


def list_labels(function):
    """Return the names in the comments after the values of a plain tuple."""
    return re.findall(r",  # (\w+)\n", inspect.getsource(function))


ENDED = [*list_fields(ending.FailedDelivery), "lane"]
STORED = list_fields(deduplication.EventKey, deduplication.StoredEvent)
CASES = {
    "claimed endpoints": (claim._READ_ENDPOINTS, list_fields(claim._EndpointRow)),
    "claimed deliveries": (rows._COLUMNS, list_fields(rows.DeliveryRow)),
    "configurations": (config._READ_CONFIGS, list_fields(config._EndpointRow, config._SecretRow)),
    "payloads": (payloads._READ_PAYLOADS, list_fields(payloads._PayloadRow)),
    "duplicate entries": (deduplication._FIND_ENTRIES, STORED),
    "duplicate events": (deduplication._FIND_ENTRIES_AND_EVENTS, STORED),
    "outbox entries": (entries._COLUMNS, list_fields(entries.Entry)),
    "matched endpoints": (match._READ_ENDPOINTS, list_fields(match._EndpointRow)),
    "operational events": (fan_out._READ_OPERATIONAL_EVENTS, list_fields(fan_out._EventRow)),
    "reported endpoints": (operational_events._READ_ENDPOINTS, list_fields(operational_events._EndpointRow)),
    "finished deliveries": (ending._FINISH_DELIVERIES, ENDED),
    "withdrawn deliveries": (ending._WITHDRAW_DELIVERIES, ENDED),
    "released deliveries": (release._COLUMNS, list_fields(release._Row)),
    "previewed deliveries": (release._PREVIEW_REQUESTED_ROWS, list_fields(release._Row)),
    "waits": (waits._READ_TIMES, list_fields(waits._Times)),
    "failures": (sample._READ_RECENT_FAILURES, list_fields(sample._Failure)),
    "snapshots": (old_snapshots._FIND_OLDEST_SNAPSHOT, list_fields(old_snapshots.OldestSnapshot)),
    "undelivered results": (", ".join(record._UNDELIVERED_TYPES), list_fields(record._UndeliveredRow)),
    "new events": (", ".join(fan_out._TYPES), list_labels(fan_out._build_event_row)),
    "new attempts": (", ".join(attempts._TYPES), list_labels(attempts._build_row)),
}


@pytest.mark.parametrize(("sql", "fields"), CASES.values(), ids=CASES)
def test_columns_have_the_names_of_the_fields(sql, fields):
    assert list_columns(sql) == fields


@pytest.mark.parametrize("alias", ["default", "without_outbox"])
def test_complete_read_has_the_same_columns_on_each_database(alias):
    _, subquery = bookmarks._build_complete_read(alias).split("FROM (", 1)
    assert [*list_columns(subquery), "finished_at"] == list_fields(bookmarks._CompleteReadRow)
