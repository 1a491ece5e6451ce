"""Ordering queries read only group heads and due deliveries, however many deliveries are descheduled."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.pipeline.driving import claim, due_endpoint_ids
from tests.support.pipeline.ordered import crowd, ordered, owned
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.plans import explained
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.pipeline.deliveries.ordering import MAX_DESCHEDULED_PER_LEASE, MAX_GROUP_SIZE
from webhooks_app.worker import inline

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]

DESCHEDULED = 8_000
TABLE = "webhooks_app_delivery"


@pytest.fixture
def blocked_endpoint() -> Endpoint:
    """An endpoint with a blocked ordering group of thousands of descheduled deliveries."""
    endpoint = ordered("subject")
    (head,) = owned(endpoint, "blocked")
    crowd(endpoint, head.lane or "", DESCHEDULED)
    Delivery.objects.exclude(pk=head.pk).update(due_at=None)
    Delivery.objects.filter(pk=head.pk).update(due_at=timezone.now() + timedelta(hours=1))
    with connection.cursor() as cursor:
        cursor.execute(f"ANALYZE {TABLE}")
    return endpoint


@pytest.mark.slow
def test_lease_does_not_scan_descheduled_deliveries(blocked_endpoint: Endpoint):
    owned(blocked_endpoint, "blocked", 2)
    for owner in ("a", "b", "c"):
        owned(blocked_endpoint, owner, 3)
    with explained(analyze=True) as plans:
        assert len(claim(blocked_endpoint).groups) == 3
    plans.check()
    assert {"webhooks_delivery_due", "webhooks_delivery_lane"} <= plans.indexes()
    assert plans.most_read(TABLE) <= MAX_DESCHEDULED_PER_LEASE


def test_recording_and_advancing_do_not_scan_descheduled_deliveries(
    blocked_endpoint: Endpoint, receiver: Receiver
):
    rows = owned(blocked_endpoint, "a", MAX_GROUP_SIZE)
    receiver.script(blocked_endpoint, *[reply(200)] * 5, reply(500))
    with explained() as plans:
        inline.deliver([blocked_endpoint.pk])
    assert len(receiver.requests) == 6
    # The other tables are small here, so the planner scans them sequentially.
    plans.statements = [each for each in plans.statements if TABLE in each[0]]
    plans.check()
    assert Delivery.objects.get(pk=rows[6].pk).due_at is None


def test_retry_of_head_reads_only_one_send_group(blocked_endpoint: Endpoint):
    Delivery.objects.exclude(due_at=None).update(due_at=timezone.now())
    with explained(analyze=True) as plans:
        assert len(claim(blocked_endpoint).deliveries) == MAX_GROUP_SIZE
    plans.check()
    assert plans.most_read(TABLE) <= MAX_DESCHEDULED_PER_LEASE


def test_sweep_does_not_scan_descheduled_deliveries(blocked_endpoint: Endpoint):
    with explained(analyze=True) as plans:
        inline.deliver()
        assert due_endpoint_ids() == []
    plans.check()
    assert plans.most_read(TABLE) <= MAX_GROUP_SIZE


def test_groups_behind_blocked_fifo_group_are_found_by_index(blocked_endpoint: Endpoint):
    Endpoint.objects.update(ordering="fifo")
    owned(blocked_endpoint, "any", 3)
    assert len(claim(blocked_endpoint).groups) == 1
    owned(blocked_endpoint, "any", 3)
    Endpoint.objects.update(ordering="subject")  # With strict ordering, no slot is free and nothing is read.
    with explained(analyze=True) as plans:
        assert not claim(blocked_endpoint).deliveries
    plans.check()
    assert any("lane > ''" in each[0] for each in plans.statements)
    assert plans.most_read(TABLE) <= MAX_DESCHEDULED_PER_LEASE
