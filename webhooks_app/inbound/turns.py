"""Find the next due events of each account, without reading the backlog of any of them."""

from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from typing import Final

from ..db.transactions import Tx, open_cursor
from .handlers import get_handled_providers

type Account = tuple[str, str]

# The condition of the index `webhooks_inbound_turns`.
_PENDING: Final = "state = 'pending' AND provider > ''"
# `found` jumps from one tenant to the next.
# With `=` instead of BETWEEN, PostgreSQL could simplify the order, and choose another index.
_FIND_TENANTS: Final = f"""
    WITH RECURSIVE found (tenant_id) AS (
        SELECT (
            SELECT tenant_id
            FROM webhooks_app_inboundevent
            WHERE {_PENDING}
                AND provider = %(provider)s
                AND tenant_id >= %(start)s
            ORDER BY tenant_id, next_at
            LIMIT 1
        )
        UNION ALL
        SELECT (
            SELECT tenant_id
            FROM webhooks_app_inboundevent
            WHERE {_PENDING}
                AND provider = %(provider)s
                AND tenant_id > found.tenant_id
            ORDER BY tenant_id, next_at
            LIMIT 1
        )
        FROM found
        WHERE found.tenant_id IS NOT NULL
    )
    SELECT tenant_id
    FROM found
    WHERE %(now)s >= (
        SELECT next_at
        FROM webhooks_app_inboundevent
        WHERE {_PENDING}
            AND provider = %(provider)s
            AND tenant_id BETWEEN found.tenant_id AND found.tenant_id
        ORDER BY tenant_id, next_at
        LIMIT 1
    )
    LIMIT %(limit)s
"""
_READ_SHARE: Final = f"""
    SELECT id, provider, tenant_id, next_at
    FROM webhooks_app_inboundevent
    WHERE {_PENDING}
        AND provider = %(account_provider)s
        AND tenant_id BETWEEN %(tenant)s AND %(tenant)s
    ORDER BY tenant_id, next_at
    LIMIT %(limit)s
"""
_ACCOUNT_TYPES: Final = {"account_provider": "text", "tenant": "text"}


def list_due_accounts(last_tenants: Mapping[str, str], now: datetime, limit: int) -> list[Account]:
    """Return up to `limit` accounts with a due event for each provider, starting after its last tenant."""
    with open_cursor() as tx:
        return [
            (provider, tenant_id)
            for provider in sorted(map(str, get_handled_providers()))
            for tenant_id in _list_due_tenants(tx, provider, last_tenants.get(provider, ""), now, limit=limit)
        ]


def _list_due_tenants(tx: Tx, provider: str, last: str, now: datetime, *, limit: int) -> list[str]:
    params = {"provider": provider, "now": now, "limit": limit}
    tenants = [tenant_id for (tenant_id,) in tx.query(_FIND_TENANTS, {**params, "start": last})]
    if last and len(tenants) < limit:
        tenants += [tenant_id for (tenant_id,) in tx.query(_FIND_TENANTS, {**params, "start": ""})]
    return sorted(dict.fromkeys(tenants), key=lambda tenant_id: tenant_id == last)[:limit]


def list_next_keys(accounts: list[Account], total: int) -> list[int]:
    """Return the keys of each account's first pending event, then those of each one's second, and so on."""
    params = {"limit": max(1, total // len(accounts))}
    with open_cursor() as tx:
        rows = tx.query_union(_READ_SHARE, params, (_ACCOUNT_TYPES, accounts))
    positions = {account: position for position, account in enumerate(accounts)}
    counts: Counter[Account] = Counter()
    turns = {}
    for key, provider, tenant_id, _ in sorted(rows, key=lambda row: row[-1]):
        counts[provider, tenant_id] += 1
        turns[key] = (counts[provider, tenant_id], positions[provider, tenant_id])
    return sorted(turns, key=turns.__getitem__)
