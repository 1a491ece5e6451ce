"""The searches and jobs that walk the deliveries' keys cross the gaps that an operator has skipped."""

import re
from datetime import timedelta
from itertools import pairwise

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.api.client import ROOT
from tests.support.pipeline.pulling import make_api
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.key_sequences import read_sequence
from webhooks_app.db.time_keys import SAMPLE_SIZE, find_key_range
from webhooks_app.management.base import run_job
from webhooks_app.models import Delivery

pytestmark = pytest.mark.django_db

DAYS = (9, 7, 5, 3)
PER_DAY = SAMPLE_SIZE + 4


@pytest.fixture
def days():
    """The failed deliveries of four days, oldest first, with a gap between each two."""
    if connection.vendor == "postgresql":  # After this, the test's rollback also restores the sequence.
        connection.cursor().execute("ALTER SEQUENCE webhooks_app_delivery_id_seq RESTART").close()
    endpoint = make_endpoint()
    result = []
    for age, margin in zip(DAYS, (10**9, 10**12, 10**9, 10**9), strict=True):
        events = [make_event(age=timedelta(days=age)) for _ in range(PER_DAY)]
        result.append([make_delivery(endpoint, event, state="exhausted") for event in events])
        with connection.cursor() as cursor:
            for statement in read_sequence("default", Delivery).build_statements(result[-1][-1].pk + margin):
                cursor.execute(statement)
    assert all(later[0].pk - earlier[-1].pk > 10**9 for earlier, later in pairwise(result))
    return result


def get_period(age):
    return [timezone.now() - timedelta(days=age + offset) for offset in (1, -1)]


def test_search_by_time_finds_each_day(days):
    api = make_api()
    for age, deliveries in zip(DAYS, days, strict=True):
        since, until = get_period(age)
        keys = find_key_range("default", Delivery, since, until)
        assert Delivery.objects.filter(keys.build_filter()).count() <= PER_DAY + 2 * SAMPLE_SIZE
        query = f"since={since:%Y-%m-%dT%H:%MZ}&until={until:%Y-%m-%dT%H:%MZ}"
        expected = {delivery.public_id for delivery in deliveries}
        assert {row["id"] for row in api.get(f"/deliveries?{query}&limit=50").json()["data"]} == expected
        export = api.client.get(f"{ROOT}/deliveries/export?{query}", **api.headers).getvalue().decode()
        assert set(re.findall(r"dlv_\w+", export)) == expected
        assert api.get(f"/deliveries/{deliveries[0].public_id}").status_code == 200


def test_bulk_retry_jumps_over_the_gaps(days):
    with CaptureQueriesContext(connection) as queries:
        assert run_job(bulk_retry(OPERATOR)).done == len(DAYS) * PER_DAY
    assert sum('"webhooks_app_delivery"."id" >' in query["sql"] for query in queries) <= 4 * len(DAYS)


def test_pruning_continues_after_the_gaps(days):
    assert prune(now=timezone.now() + timedelta(days=400), batch=7).deliveries == len(DAYS) * PER_DAY
