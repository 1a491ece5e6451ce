"""Storage quotas: buckets of the bytes that each tenant and partner may still have written for it.

API keys pay for events, and for the first attempt of each delivery, when they ask for them. What the path
writes beyond that is charged here, to a second bucket of the same size: whose webhook it is pays. Nothing is
refused, for a receiver that fails is no reason to take no events; once it is used up less is kept.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Final

from ..conf import current
from ..core.rate import Rate, available
from ..db.transactions import Tx
from .limits import lock_buckets, save_buckets

PREFIX: Final = "storage:"
# What a row costs besides a payload: its columns, its indexes, and what follows from it.
ROW: Final = 1_024


def storage_rate() -> Rate | None:
    """Return what an owner may write: so many bytes, which come back over the retention; None: no limit."""
    settings = current()
    limit, span = settings.TENANT_STORAGE_BYTES, timedelta(days=settings.RETENTION_DAYS)
    return None if limit is None else Rate(limit / span.total_seconds(), limit)


def key_of(scope: str, scope_id: str) -> str:
    """Return the key of a tenant's or partner's bucket."""
    return f"{PREFIX}{scope}:{scope_id}"


def owner_key(tenant_id: str | None, partner_id: str | None) -> str | None:
    """Return the key of the bucket that pays for an endpoint; the platform's have none."""
    if tenant_id is not None:
        return key_of("webhooks:tenant", tenant_id)
    return None if partner_id is None else key_of("webhooks:partner", partner_id)


def charge(tx: Tx, costs: Mapping[str, int], now: datetime) -> Collection[str]:
    """Take bytes from these buckets, as far as there are any; return those in which there were too few.

    Call it after every other lock.
    """
    # With `skip` somebody keeps a row locked, and it may be one of these: others are not to wait for it.
    if not costs or tx.skip or (rate := storage_rate()) is None:
        return ()
    buckets = lock_buckets(tx, dict.fromkeys(costs, rate), now)
    for key, bucket in buckets.items():
        bucket.taken = min(costs[key], max(0, bucket.left))
    save_buckets(tx, buckets)
    return {key for key, bucket in buckets.items() if bucket.taken < costs[key]}


def charge_deliveries(tx: Tx, counts: Mapping[int, int], now: datetime) -> None:
    """Charge the owners of endpoints for so many new deliveries of each."""
    condition, ids = tx.dialect.among("id", sorted(counts))
    tx.execute(f"SELECT id, tenant_id, partner_id FROM webhooks_app_endpoint WHERE {condition}", ids)
    costs: Counter[str] = Counter()
    for endpoint_id, *owner in tx.rows():
        if key := owner_key(*owner):
            costs[key] += ROW * counts[endpoint_id]
    charge(tx, costs, now)


def read_left(tx: Tx, keys: Collection[str], now: datetime) -> dict[str, float]:
    """Return what is left in those of these buckets that anything was taken from lately; locks nothing."""
    rate = storage_rate()
    if rate is None or not keys:
        return {}
    condition, values = tx.dialect.among("key", sorted(keys))
    tx.execute(f"SELECT key, tokens, updated_at FROM webhooks_app_ratebucket WHERE {condition}", values)
    return {key: available(rate, tokens, tx.dialect.moment(at), now) for key, tokens, at in tx.rows()}
