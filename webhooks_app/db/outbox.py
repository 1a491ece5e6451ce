"""Use an outbox database without waiting for emitting transactions, or failing with an unavailable one."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Any

from django.db import InterfaceError, OperationalError, connections, transaction
from django.db.models import F

from ..conf import current
from ..models import OutboxEntry
from ..runtime.process import PerProcess
from .keyset import InArray
from .transactions import Tx, close_if_broken, logger, run_transaction

_IDS_PER_STATEMENT = 1_000
# Searches skip an outbox for a while if it took this long to fail.
SLOW_FAILURE_SECONDS = 1.0
_SKIP_SECONDS = 60.0
_skipped_until: PerProcess[dict[str, float]] = PerProcess(dict)


def delete_by_id(tx: Tx, ids: Collection[int], condition: str = "TRUE", **params: Any) -> int:
    """Delete those of the entries that meet an SQL condition with `params`, and return their number.

    `QuerySet.delete()` would pass the payloads to any `pre_delete` receiver, such as an audit log. On MySQL,
    it could also lock the whole table.
    """
    ordered = sorted(ids)
    count = 0
    for start in range(0, len(ordered), _IDS_PER_STATEMENT):
        delete = tx.dialect.delete_from_outbox(ordered[start : start + _IDS_PER_STATEMENT])
        tx.execute(f"%(delete)s AND {condition}", {"delete": delete, **params})
        count += tx.rowcount
    return count


def prune_entries(alias: str, ids: Collection[int], *, with_value_in: str) -> int:
    """Delete those of the entries in which a column is not NULL, and return their number.

    Except on MySQL, this sends Django's deletion signals, with which a project can archive the payloads.
    """
    if not ids:
        return 0
    if connections[alias].vendor == "mysql":
        return run_transaction(alias, lambda tx: delete_by_id(tx, ids, f"{with_value_in} IS NOT NULL"))
    entries = OutboxEntry.objects.using(alias).filter(
        InArray(F("pk"), ids), **{f"{with_value_in}__isnull": False}
    )
    with transaction.atomic(using=alias):  # An error must not break a transaction of the caller.
        return entries.delete()[0]


@contextmanager
def skip_if_unavailable(alias: str) -> Iterator[None]:
    """End the block if its outbox database is unavailable, so that the caller can continue with the others.

    Errors of the delivery database are raised, because nothing works without it.
    """
    try:
        yield
    except (OperationalError, InterfaceError) as error:
        if alias == current().DATABASE:
            raise
        logger.warning("Outbox database %s is unavailable: %s", alias, type(error).__name__)
        close_if_broken(alias, error)


def is_outbox_available(alias: str) -> bool:
    """Return whether an outbox database responds to a query. The delivery database is not tested."""
    if alias == current().DATABASE:
        return True
    with skip_if_unavailable(alias):
        OutboxEntry.objects.using(alias).exists()
        return True
    return False


def is_outbox_searchable(alias: str) -> bool:
    """Return whether an outbox is available. If it hangs, the next searches do not wait for it again."""
    started_at = monotonic()
    if started_at < _skipped_until.get().get(alias, 0.0):
        return False
    is_available = is_outbox_available(alias)
    if not is_available and monotonic() - started_at > SLOW_FAILURE_SECONDS:
        _skipped_until.get()[alias] = monotonic() + _SKIP_SECONDS
    return is_available
