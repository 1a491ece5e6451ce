"""Named parameters mean the same in each way of running a statement."""

from datetime import datetime, timedelta, timezone
from uuid import uuid4

import pytest
from django.db import connections

from tests.support.pipeline.driving import ALIAS, committed, waiting
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.db.dialect import Fragment, get_dialect
from webhooks_app.db.transactions import run_transaction
from webhooks_app.models import Delivery
from webhooks_app.worker.process import dedicate_connection

pytestmark = committed

WORDS = "(SELECT 'a' AS word UNION ALL SELECT 'b\"' UNION ALL SELECT '%%s') AS words"


@pytest.fixture(params=["cursor", "batch", "prepared batch"])
def run(request, transactional_db):
    shared = connections[ALIAS]
    if request.param == "prepared batch":
        dedicate_connection(ALIAS)
    yield lambda work: run_transaction(ALIAS, work, batched=request.param != "cursor")
    if connections[ALIAS] is not shared:
        connections[ALIAS].close()
        connections[ALIAS] = shared


def test_values_are_bound_by_name_and_never_parsed(run):
    params = {"unused": 0, "text": "%(number)s %s '", "number": 7, "part": Fragment("%s + 1", [1])}
    query = "SELECT %(number)s %% 4, %(text)s, %(part)s, %(number)s"
    assert run(lambda tx: list(tx.query(query, params))) == [(3, params["text"], 2, 7)]


@pytest.mark.parametrize("words", [set(), {"a"}, {'b"', "%s"}])
def test_in_takes_a_collection(run, words):
    query = f"SELECT word FROM {WORDS} WHERE words.word IN %(words)s"
    assert {word for (word,) in run(lambda tx: list(tx.query(query, {"words": words})))} == words


def test_lookup_matches_as_equality_does(run):
    keys = "(SELECT 'a' AS name UNION ALL SELECT 'c' UNION ALL SELECT NULL) AS names"
    query = f"SELECT name, word FROM {keys} LEFT JOIN {WORDS} ON word = LOOKUP(COALESCE(name, 'b\"'))"
    rows = run(lambda tx: list(tx.query(query, {})))
    assert set(rows) == {("a", "a"), ("c", None), (None, 'b"')}


def test_datetimes_and_uuids_are_stored_as_the_orm_stores_them(run):
    waiting(EndpointFactory(), 1)
    at = datetime(2030, 1, 2, 3, 4, 5, 6, tzinfo=timezone(timedelta(hours=9)))
    token = uuid4()
    update = "UPDATE webhooks_app_delivery SET lease_until = %(at)s, lease_token = %(token)s"
    run(lambda tx: tx.execute(update, {"at": at, "token": token}))
    assert Delivery.objects.filter(lease_until=at, lease_token=token).count() == 1


def test_query_runs_for_each_combination_of_keys(run):
    letters = "(SELECT 'a' AS word UNION ALL SELECT 'b\"') AS words"  # Every locale sorts these alike.
    query = f"SELECT %(number)s, word FROM {letters} WHERE word >= %(first)s ORDER BY word LIMIT %(limit)s"
    firsts = ({"first": "text"}, [("a",), ("b",), ("c",)])
    rows = run(lambda tx: tx.query_for_each(query, {"limit": 1}, firsts, ({"number": "int"}, [(1,), (2,)])))
    assert sorted(rows) == [(1, "a"), (1, 'b"'), (2, "a"), (2, 'b"')]
    assert run(lambda tx: tx.query_for_each(query, {"limit": 1}, firsts, ({"number": "int"}, []))) == []


@pytest.mark.parametrize("params", [(), {}])
def test_indented_statement_starts_with_its_first_word(params):
    assert get_dialect(connections[ALIAS]).bind("\n    SELECT 1", params).sql == "SELECT 1"


def test_in_can_start_a_line(run):
    query = f"SELECT word FROM {WORDS} WHERE word\n    IN %(words)s"
    assert run(lambda tx: list(tx.query(query, {"words": {"a"}}))) == [("a",)]
