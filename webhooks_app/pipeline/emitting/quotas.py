"""Storage quotas, as token buckets of the bytes that each tenant and partner can still store.

Each tenant and partner has two buckets of the same size. The first bucket is charged for the events of API
requests, and for the first attempt of each of their deliveries. The second bucket is charged for everything
else that the pipeline stores for the owner's endpoints, such as retries and responses.

When the second bucket is empty, attempts are stored with fewer details. An empty second bucket never causes
an event to be rejected, because a failing receiver must not block new events.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Final

from ...conf import current
from ...core.retries.rate import Rate, count_tokens
from ...db.transactions import Tx
from ..scheduling.limits import lock_buckets, save_buckets

PREFIX: Final = "storage:"
# The estimated size of a row without its payload, including indexes and dependent rows.
ROW_BYTES: Final = 1_024


def get_storage_rate() -> Rate | None:
    """Return the quota as a rate that refills over the retention period, or None if there is no quota."""
    settings = current()
    limit, span = settings.TENANT_STORAGE_BYTES, timedelta(days=settings.RETENTION_DAYS)
    return None if limit is None else Rate(limit / span.total_seconds(), limit)


def get_quota_key(scope: str, scope_id: str) -> str:
    """Return the key of a tenant's or partner's bucket."""
    return f"{PREFIX}{scope}:{scope_id}"


def get_owner_key(tenant_id: str | None, partner_id: str | None) -> str | None:
    """Return the key of the bucket that is charged for an endpoint, or None for a platform endpoint."""
    if tenant_id is not None:
        return get_quota_key("webhooks:tenant", tenant_id)
    return None if partner_id is None else get_quota_key("webhooks:partner", partner_id)


def charge(tx: Tx, costs: Mapping[str, int], now: datetime) -> Collection[str]:
    """Take up to `costs[key]` bytes from each bucket, and return the keys of the buckets that had too few.

    Call this after acquiring all other locks.
    """
    # `tx.skip_locked` is set after a lock timeout. The locked row could be one of these buckets, so nothing
    # is charged.
    if not costs or tx.skip_locked or (rate := get_storage_rate()) is None:
        return ()
    buckets = lock_buckets(tx, dict.fromkeys(costs, rate), now)
    for key, bucket in buckets.items():
        bucket.taken = min(costs[key], max(0, bucket.tokens_left))
    save_buckets(tx, buckets)
    return {key for key, bucket in buckets.items() if bucket.taken < costs[key]}


def charge_deliveries(tx: Tx, counts: Mapping[int, int], now: datetime) -> None:
    """Charge the endpoints' owners for new deliveries. `counts` has the number per endpoint."""
    tx.execute(
        "SELECT id, tenant_id, partner_id FROM webhooks_app_endpoint WHERE id IN %(ids)s", {"ids": counts}
    )
    costs: Counter[str] = Counter()
    for endpoint_id, *owner in tx.fetchall():
        if key := get_owner_key(*owner):
            costs[key] += ROW_BYTES * counts[endpoint_id]
    charge(tx, costs, now)


def read_remaining(tx: Tx, keys: Collection[str], now: datetime) -> dict[str, float]:
    """Return the remaining bytes by key, without locking. Buckets that were not used recently are omitted."""
    rate = get_storage_rate()
    if rate is None or not keys:
        return {}
    tx.execute(
        "SELECT key, tokens, updated_at FROM webhooks_app_ratebucket WHERE key IN %(keys)s", {"keys": keys}
    )
    return {
        key: count_tokens(rate, tokens, tx.dialect.parse_datetime(at), now)
        for key, tokens, at in tx.fetchall()
    }
