"""Finding a period stays cheap if its events were imported, or if a page is full anyway."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.actions.jobs import one_batch
from tests.support.api.fixtures import api, tenants
from tests.support.plans import explained
from webhooks_app.actions.jobs.recover import RecoverSteps, recover
from webhooks_app.models import Delivery, Event

__all__ = ["api", "tenants"]

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.slow]

ROWS = 30_000


def copy_row(row, **expressions):
    """Insert copies of a row. The SQL expressions can use `n`, the number of the copy."""
    table = row._meta.db_table
    columns = [field.column for field in row._meta.concrete_fields if not field.primary_key]
    values = ", ".join(expressions.get(column, column) for column in columns)
    with connection.cursor() as cursor:
        cursor.execute(
            f"""INSERT INTO {table} ({", ".join(columns)}) SELECT {values}
            FROM {table}, generate_series(1, {ROWS}) AS n WHERE id = {row.pk} ORDER BY n;
            ANALYZE {table}; SET LOCAL random_page_cost = 1.1"""
        )


def test_imported_events_are_not_read_for_each_page_or_batch(api):
    endpoint = make_endpoint(tenant_id=None)
    start = timezone.now() - timedelta(days=4)
    copy_row(make_event(occurred_at=start), public_id="public_id || n")
    job = one_batch(recover(OPERATOR, endpoint, since=timezone.now() - timedelta(days=1)))
    client = api("platform")

    with explained(analyze=True) as plans:
        page = client.get("/events", {"until": "2d", "limit": 10}).json()
        batch = RecoverSteps().find_batch(job)

    assert (len(page["data"]), len(batch.rows)) == (10, 500)
    assert plans.most_read(Event._meta.db_table) < ROWS / 5


def test_full_page_does_not_search_for_the_end_of_the_list(api):
    """The tenant was busy a week ago, and has one in 300 of the later deliveries."""
    mine = make_endpoint(tenant_id="a")
    event = make_event(age=timedelta(minutes=ROWS + 1))
    time = "occurred_at + n * interval '1 minute'"
    copy_row(event, public_id="public_id || n", occurred_at=time, recorded_at=time, fanned_out_at=time)
    owner = f"CASE WHEN n % 300 = 0 OR n < {ROWS // 2} THEN {mine.pk} ELSE endpoint_id END"
    delivery = make_delivery(make_endpoint(tenant_id="b"), event, state="delivered")
    copy_row(delivery, endpoint_id=owner, event_id="event_id + n", occurred_at=time, created_at=time)
    client = api("tenant:a")

    with explained(analyze=True) as plans:
        page = client.get("/deliveries", {"since": "7d", "limit": 10}).json()

    assert len(page["data"]) == 10
    assert plans.most_read(Delivery._meta.db_table) < ROWS / 5
