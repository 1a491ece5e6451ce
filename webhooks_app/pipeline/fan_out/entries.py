"""Outbox entries on their way: what is read of them, what is noted on them, and those that fail."""

import logging
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter

from ...conf import current
from ...db.dialect import Dialect
from ...db.transactions import Tx, reading, run_transaction
from ...models import OutboxEntry
from ...signals import entry_set_aside
from .. import tracing

logger = logging.getLogger("webhooks_app.pipeline")

MAX_EVENTS = 500
TRIES = 3

_COLUMNS = """id, event_id, type, owner_kind, owner_id, sequence, tenant_id, identity_id, subject,
environment, {occurred}, {recorded}, {expires}, {transaction}, traceparent, {partner}"""
# The tables of tenants are where the deliveries are; in another database they are empty.
_PARTNER = "(SELECT t.partner_id FROM webhooks_app_tenant t WHERE t.id = webhooks_app_outboxentry.tenant_id)"
WAITING = "dispatched_at IS NULL AND set_aside_at IS NULL"
# Not EXISTS, which forgets the order: only the index of what waits has it, whatever the statistics say.
HAS_WAITING = f"""(SELECT 1 FROM webhooks_app_outboxentry WHERE {WAITING}
ORDER BY tenant_id, id LIMIT 1) IS NOT NULL"""
# When some of what waits was recorded.
FIRST_WAITING = f"""SELECT recorded_at FROM webhooks_app_outboxentry WHERE {WAITING}
ORDER BY tenant_id, id LIMIT 100"""


@dataclass(frozen=True, slots=True)
class Entry:
    """An outbox row on its way, without its bytes. Its times are only carried on, as text."""

    id: int
    event_id: str
    type: str
    owner_kind: str | None
    owner_id: str | None
    sequence: int | None
    tenant_id: str | None
    identity_id: str | None
    subject: str | None
    environment: str
    occurred_at: str
    recorded_at: str
    expires_at: str | None
    transaction: int | None
    traceparent: str | None
    partner_id: str | None


def columns(dialect: Dialect, *, partners: bool) -> str:
    """Return the columns of an Entry; with `partners` the tenants' partners are read with them."""
    return _COLUMNS.format(
        occurred=dialect.carried("occurred_at"),
        recorded=dialect.carried("recorded_at"),
        expires=dialect.carried("expires_at"),
        transaction=dialect.transaction,
        partner=_PARTNER if partners else "NULL",
    )


def read_entry(tx: Tx, entry_id: int, *, partners: bool = False) -> list[Entry]:
    """Read one entry, if it still waits."""
    tx.execute(
        f"""SELECT {columns(tx.dialect, partners=partners)} FROM webhooks_app_outboxentry
        WHERE {WAITING} AND id = %s""",
        [entry_id],
    )
    return [Entry(*row) for row in tx.rows()]


def has_waiting(alias: str, skip: Collection[str | None] = ()) -> bool:
    """Return whether any committed entry is pending, ignoring the tenants in `skip`."""
    with reading(alias) as tx:
        if skip:
            return bool(_found(tx, MAX_EVENTS, "", 1, skip=skip))
        tx.execute(f"SELECT {HAS_WAITING}")
        return bool(tx.row()[0])


def mark_dispatched(tx: Tx, ids: Sequence[int], now: datetime) -> None:
    """Note that these entries have their deliveries."""
    if ids:
        condition, values = tx.dialect.among("id", sorted(ids))
        tx.execute(
            f"""UPDATE webhooks_app_outboxentry SET dispatched_at = %s
            WHERE {condition} AND dispatched_at IS NULL""",
            [tx.dialect.time(now), *values],
        )


def remove(tx: Tx, ids: Sequence[int]) -> None:
    """Delete entries whose events had been sent before: erased and pruned payloads do not come back."""
    condition, values = tx.dialect.among("id", sorted(ids))
    tx.execute(f"DELETE FROM webhooks_app_outboxentry WHERE {condition}", values)
    logger.info("%d repeated events were dropped; their payloads had been removed", len(ids))


def note_failure(outbox_alias: str, entry: Entry, error: Exception, now: datetime) -> None:
    """Count a failed fan-out; the third sets the entry aside, so that it blocks nobody."""
    logger.error("fan-out of event %s failed: %s", entry.event_id, type(error).__name__, exc_info=error)
    if run_transaction(outbox_alias, lambda tx: _count(tx, entry.id, now, limit=TRIES)):
        _tell(outbox_alias, entry, f"after {TRIES} failed fan-outs")


def set_aside(outbox_alias: str, entry: Entry, now: datetime) -> None:
    """Set an entry aside at once: its event id belongs to another row or database."""
    if run_transaction(outbox_alias, lambda tx: _count(tx, entry.id, now, limit=0)):
        _tell(outbox_alias, entry, "because another event has its id")


def _tell(outbox_alias: str, entry: Entry, why: str) -> None:
    logger.error("event %s of outbox %s is set aside %s", entry.event_id, outbox_alias, why)
    if current().TRACING:
        tracing.fanned_out(entry, error="set_aside")
    entry_set_aside.send_robust(sender=OutboxEntry, event_id=entry.event_id, outbox_alias=outbox_alias)


def _count(tx: Tx, entry_id: int, now: datetime, *, limit: int) -> bool:
    tx.execute(
        """UPDATE webhooks_app_outboxentry SET failures = failures + 1,
        set_aside_at = CASE WHEN failures + 1 >= %s THEN %s ELSE set_aside_at END
        WHERE id = %s AND set_aside_at IS NULL RETURNING set_aside_at""",
        [limit, tx.dialect.time(now), entry_id],
    )
    row = tx.row()
    return row is not None and row[0] is not None


TENANTS = 200
# A tenant's entries are counted up to here; one that has as many counts as having more than its share.
COUNTED = 50

_ORDER = "ORDER BY tenant_id, id LIMIT"
_SELECT = f"SELECT {{columns}} FROM webhooks_app_outboxentry WHERE {WAITING}"
_OF_NONE = "AND tenant_id IS NULL"
# Not `=`: its order would be that of the key alone, which other indexes have too.
_OF_TENANT = "AND tenant_id BETWEEN {tenant} AND {tenant}"

_NEXT = f"""(SELECT tenant_id FROM webhooks_app_outboxentry WHERE {WAITING} AND tenant_id {{after}}
ORDER BY tenant_id LIMIT 1)"""
_COUNT = f"""(SELECT count(*) FROM (SELECT 1 FROM webhooks_app_outboxentry WHERE {WAITING} {{which}}
{_ORDER} {{most}}) AS counted)"""
_MOST = "(SELECT number FROM most)"
# A loose index scan: from one tenant to the next, whatever lies between them.
_FOUND = f"""WITH RECURSIVE found (tenant_id) AS (SELECT {_NEXT.format(after="{after} %s")}
UNION ALL SELECT {_NEXT.format(after="> found.tenant_id")} FROM found WHERE found.tenant_id IS NOT NULL),
turn (tenant_id) AS (SELECT tenant_id FROM found WHERE tenant_id IS NOT NULL AND NOT ({{skipped}}) LIMIT %s),
most (number) AS (SELECT min(number) FROM
 (SELECT %s AS number UNION ALL SELECT %s / (1 + count(*)) FROM turn) AS bound)
SELECT tenant_id, {_COUNT.format(which=_OF_TENANT.format(tenant="turn.tenant_id"), most=_MOST)} FROM turn
UNION ALL SELECT NULL, {_COUNT.format(which=_OF_NONE, most=_MOST)}"""
_SHARES = f"""SELECT entry.* FROM {{values}} CROSS JOIN LATERAL
({_SELECT} {_OF_TENANT.format(tenant="v.tenant")} {_ORDER} v.share) AS entry"""

_FIRST = f"""(SELECT recorded_at FROM webhooks_app_outboxentry WHERE {WAITING} {{which}} {_ORDER} 1)"""
_OLDEST = f"""WITH RECURSIVE found (tenant_id) AS (SELECT {_NEXT.format(after=">= ''")}
UNION ALL SELECT {_NEXT.format(after="> found.tenant_id")} FROM found WHERE found.tenant_id IS NOT NULL)
SELECT min(first) FROM (SELECT {_FIRST.format(which=_OF_TENANT.format(tenant="found.tenant_id"))} AS first
FROM found WHERE tenant_id IS NOT NULL UNION ALL SELECT {_FIRST.format(which=_OF_NONE)}) AS firsts"""


def waiting_since(alias: str) -> datetime | None:
    """Return when the oldest entry that waits was recorded; reads one of each tenant."""
    with reading(alias) as tx:
        tx.execute(_OLDEST)
        return tx.dialect.moment(tx.row()[0])


# How many of its entries each tenant wants to have taken, or may.
Numbers = Mapping[str | None, int]


@dataclass(frozen=True, slots=True)
class Turn:
    """The entries of a batch in outbox order, and their tenants in the order of their turns.

    `more`: entries stay behind. `after`: the tenant behind which the next turn starts ("": with the first);
    None when everything fitted.
    """

    entries: list[Entry]
    tenants: list[str | None]
    more: bool = False
    after: str | None = None


def read_turn(
    tx: Tx, limit: int, after: str | None, *, partners: bool = False, skip: Collection[str | None] = ()
) -> Turn:
    """Read the next entries, at most `limit`. Never by a cursor over keys: a lower key may commit later.

    Args:
        after: what the last turn of this outbox said; None is always right, and tried first.
        partners: read the tenants' partners with them.
        skip: tenants to leave out. The index scan jumps over their entries, however many there are.
    """
    whole = _everything(tx, limit, partners=partners) if after is None and not skip else None
    return whole or _shares(tx, limit, after or "", partners=partners, skip=skip)


def _everything(tx: Tx, limit: int, *, partners: bool) -> Turn | None:
    """Return all that waits, None if it does not fit."""
    select = _SELECT.format(columns=columns(tx.dialect, partners=partners))
    tx.execute(f"{select} {_ORDER} %s", [limit + 1])
    rows = tx.rows()
    if len(rows) > limit:
        return None
    entries = [Entry(*row) for row in rows]
    return _turn(entries, dict.fromkeys(entry.tenant_id for entry in entries))


def _shares(tx: Tx, limit: int, after: str, *, partners: bool, skip: Collection[str | None]) -> Turn:
    bound = max(1, min(TENANTS, limit - 1))
    wanted = _found(tx, limit, after, bound, skip=skip)
    if after and not wanted:
        after, wanted = "", _found(tx, limit, "", bound, skip=skip)
    shares = divide(wanted, limit)
    entries = _read(tx, shares, partners=partners)
    named = [tenant for tenant in shares if tenant is not None]
    if len(named) == bound:
        return _turn(entries, shares, more=True, after=named[-1])
    more = bool(after) or _is_left(entries, wanted, shares, limit)
    return _turn(entries, shares, more=more, after="" if more else None)


def _found(tx: Tx, limit: int, after: str, bound: int, *, skip: Collection[str | None]) -> Numbers:
    """Return at most `bound` tenants, then None if entries without tenant wait, and what each could fill."""
    skipped, tenant_ids = tx.dialect.among("tenant_id", [tenant for tenant in skip if tenant is not None])
    tx.execute(
        _FOUND.format(after=">" if after else ">=", skipped=skipped),
        [after, *tenant_ids, bound, COUNTED, 2 * limit],
    )
    found = {tenant: number for tenant, number in tx.rows() if number and tenant not in skip}
    counted = min(COUNTED, 2 * limit // (1 + len(found.keys() - {None})))
    return {tenant: number if number < counted else limit for tenant, number in found.items()}


def divide(wanted: Numbers, limit: int) -> Numbers:
    """Return how many of `limit` each may have: equal shares; what one does not want passes on."""
    shares = dict.fromkeys(wanted, 0)
    for done, tenant in enumerate(sorted(wanted, key=wanted.__getitem__)):
        shares[tenant] = min(wanted[tenant], limit // (len(wanted) - done))
        limit -= shares[tenant]
    return shares


def _is_left(entries: Sequence[Entry], wanted: Numbers, shares: Numbers, limit: int) -> bool:
    """Whether a tenant may have more than was read."""
    taken = Counter(entry.tenant_id for entry in entries)
    return any(
        taken[tenant] == share and (share < wanted[tenant] or wanted[tenant] == limit)
        for tenant, share in shares.items()
    )


def _turn(
    entries: list[Entry], tenants: Iterable[str | None], *, more: bool = False, after: str | None = None
) -> Turn:
    return Turn(sorted(entries, key=attrgetter("id")), list(tenants), more, after)


def _read(tx: Tx, shares: Numbers, *, partners: bool) -> list[Entry]:
    """Read a tenant's share in one statement: what commits between two could part an owner's entries."""
    listed = columns(tx.dialect, partners=partners)
    alone = [None] if tx.dialect.at_once else list(shares)
    entries = [entry for each in alone for entry in _one(tx, each, shares.get(each, 0), listed)]
    named = [(each, share) for each, share in shares.items() if each not in alone]
    if named:
        values, params = tx.dialect.values({"tenant": "text", "share": "bigint"}, named)
        tx.execute(_SHARES.format(columns=listed, values=values), params)
        entries += [Entry(*row) for row in tx.rows()]
    return entries


def _one(tx: Tx, tenant: str | None, share: int, listed: str) -> list[Entry]:
    if not share:
        return []
    which, values = (_OF_NONE, []) if tenant is None else (_OF_TENANT.format(tenant="%s"), [tenant, tenant])
    tx.execute(f"{_SELECT.format(columns=listed)} {which} {_ORDER} %s", [*values, share])
    return [Entry(*row) for row in tx.rows()]
