"""Pruning deletes expired idempotency keys in batches."""

from datetime import UTC, datetime, timedelta

import pytest

from webhooks_app.actions.retention.prune import PruneResult, prune
from webhooks_app.models import IdempotencyRecord

pytestmark = pytest.mark.django_db
NOW = datetime(2026, 10, 1, 12, tzinfo=UTC)


def keys(count: int, expires_at: datetime) -> None:
    IdempotencyRecord.objects.bulk_create(
        IdempotencyRecord(caller=str(expires_at), key=str(n), started_at=NOW, expires_at=expires_at)
        for n in range(count)
    )


@pytest.mark.parametrize("count", [0, 2, 3, 7])
def test_only_expired_keys_are_deleted(count: int) -> None:
    keys(count, NOW)
    keys(2, NOW + timedelta(microseconds=1))
    assert prune(now=NOW, batch=3) == PruneResult(idempotency=count)
    assert IdempotencyRecord.objects.count() == 2


def test_pruning_stops_at_its_deadline() -> None:
    keys(7, NOW)
    assert prune(now=NOW, batch=3, max_seconds=0) == PruneResult(idempotency=3, finished=False)
    assert IdempotencyRecord.objects.count() == 4
