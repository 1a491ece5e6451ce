"""A search of the outbox follows the rules for stored events, and reads a limited number of entries."""

import pytest
from django.db import connection, transaction

from tests.support.actions.builders import OPERATOR
from tests.support.actions.outcomes import publish, quarantine, record
from tests.support.plans import explained
from webhooks_app import Actor, emit
from webhooks_app.actions.deliveries import outbox_events, search
from webhooks_app.actions.deliveries.outbox_events import search_outboxes
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
ACME = Actor("user", "jo", "tenant", "acme", permissions={"webhooks:read"}, environment="live")
QUARANTINED_ENTRIES = """
INSERT INTO webhooks_app_outboxentry (event_id, type, tenant_id, environment, body, occurred_at, failures,
  dispatched_at, set_aside_at)
SELECT 'new' || n, 'order.paid', 'birch', 'live', '', now(), 0, CASE WHEN n % 5 > 0 THEN now() END,
  CASE WHEN n % 5 = 0 THEN now() END
FROM generate_series(1, 20000) n
"""


def find(text, actor=ACME, tenants=None):
    return [event.subject for event in search_outboxes(actor, text, tenants)[0]]


@pytest.mark.parametrize(
    ("text", "subjects", "expected"),
    [
        ("100", ["order 100", "order 1000", "order 2100"], ["order 100"]),
        ("#100 order.*", ["order 100", "order 1000"], ["order 100"]),
        ("100", ["order 1000", "order 1001", "order 2100"], ["order 1000", "order 1001"]),
        ("100", ["order 2100"], ["order 2100"]),
        ("*100*", ["order 100", "order 2100"], ["order 100", "order 2100"]),
        ("100", ["ORD100", "100-a", "ORD1000"], ["100-a", "ORD100"]),
        ("ord-100", ["ORD-100", "ORD-1000"], ["ORD-100"]),
        ("42", ["INV-2026-0042", "INV-2026-0420", "INV-2026-1042"], ["INV-2026-0042"]),
        ("2026", ["INV-2026-0042", "INV-20261"], ["INV-2026-0042"]),
        ("1(0", ["a 1(0", "a 1(00"], ["a 1(0"]),
        ("order", ["order 1", "reorder 2"], ["order 1", "reorder 2"]),
    ],
)
def test_outbox_and_index_agree(text, subjects, expected):
    with transaction.atomic():
        for subject in subjects:
            emit("order.paid", {}, tenant="acme", subject=subject)
    assert sorted(find(text)) == expected
    if text != "order":  # The index prefers the start of a subject.
        inline.fan_out()
        assert sorted(event.subject for event in search.search_events(ACME, text).rows) == expected


def test_whole_owner_takes_precedence():
    with transaction.atomic():
        for number in (100, 1000):
            emit("order.paid", {}, tenant="acme", owner=("order", number))
    for text in ("100", "order/100", "order 100"):
        assert [event.owner_id for event in search_outboxes(ACME, text)[0]] == ["100"]


def test_newer_prefixes_do_not_displace_a_whole_number(monkeypatch):
    monkeypatch.setattr(outbox_events, "MAX_FOUND_ENTRIES", 2)
    for number in (100, 1000, 1001, 1002):
        record(number)
    assert find("100") == ["order 100"]


@pytest.mark.parametrize("max_index_matches", [500, 1])
def test_stored_whole_number_takes_precedence(monkeypatch, max_index_matches):
    monkeypatch.setattr(search, "MAX_INDEX_MATCHES", max_index_matches)
    publish(100, tenant="t1")
    publish(100, tenant="t1")
    record(1000, tenant="t1")
    assert find("t1 100", OPERATOR, {"t1": ["t1"]}) == []
    record(100, tenant="t1")
    assert find("t1 100", OPERATOR, {"t1": ["t1"]}) == ["order 100"]


@pytest.mark.parametrize("create", [record, publish])
def test_events_of_others_take_no_precedence(create):
    create(100, tenant="birch")
    create(100, environment="test")
    record(1000)
    assert find("100") == ["order 1000"]


def test_generated_id_is_not_subject_to_the_limit(monkeypatch):
    monkeypatch.setattr(outbox_events, "MAX_SEARCHED_ENTRIES", 1)
    event_id = record(1)
    quarantine(event_id)
    quarantine(record(2, tenant="birch"))
    assert search_outboxes(ACME, "order 1") == ([], True)
    (event,), is_truncated = search_outboxes(ACME, event_id)
    assert (event.public_id, is_truncated) == (event_id, False)


@pytest.mark.pg
@pytest.mark.slow
@pytest.mark.usefixtures("truncated_tables")
def test_quarantined_entries_of_another_tenant_are_read_up_to_the_limit(monkeypatch):
    monkeypatch.setattr(outbox_events, "MAX_SEARCHED_ENTRIES", 50)
    with connection.cursor() as cursor:
        cursor.execute(QUARANTINED_ENTRIES)
        cursor.execute("ANALYZE webhooks_app_outboxentry")
    quarantine(record(1001))
    with explained(analyze=True) as plans:
        assert find("1001") == find("acme 1001", OPERATOR, {"acme": ["acme"]}) == ["order 1001"]
    assert plans.most_read("webhooks_app_outboxentry") <= 50
