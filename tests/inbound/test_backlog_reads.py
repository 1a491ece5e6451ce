"""A worker looks for events whenever a handler returns, so a backlog must not make that expensive."""

from datetime import timedelta

import pytest
from django.db import connection

from webhooks_app.db.transactions import db_now
from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.triage import triage_events
from webhooks_app.models import InboundEvent

pytestmark = pytest.mark.django_db


def store_backlog(types):
    first_due_at = db_now("default") - timedelta(hours=1)
    InboundEvent.objects.bulk_create(
        InboundEvent(
            provider="stripe",
            event_id=f"evt_{number}",
            type=event_type,
            body=b"{}",
            next_at=first_due_at + timedelta(seconds=number),
        )
        for number, event_type in enumerate(types)
    )


@pytest.mark.pg
def test_a_backlog_of_events_with_a_handler_is_read_in_small_pages():
    webhook_handler("stripe", "invoice.paid")(lambda webhook: None)
    store_backlog(["invoice.paid"] * 300)
    row_counts = []

    def count_rows(execute, sql, params, many, context):
        result = execute(sql, params, many, context)
        if InboundEvent._meta.db_table in sql:
            row_counts.append(context["cursor"].rowcount)
        return result

    with connection.execute_wrapper(count_rows):
        assert triage_events().candidates
    assert sum(row_counts) <= 50


def test_events_without_a_handler_are_ignored_in_large_pages():
    webhook_handler("stripe", "invoice.paid")(lambda webhook: None)
    store_backlog(["invoice.paid", "charge.updated"] * 150)
    triage = triage_events()
    assert triage.has_more
    assert {event.type for event in triage.candidates} == {"invoice.paid"}
    assert InboundEvent.objects.filter(state=InboundEvent.State.IGNORED).count() == 125
