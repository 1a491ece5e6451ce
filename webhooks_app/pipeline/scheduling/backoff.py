"""Postpone one tenant's work after an error, for example in the TENANCY class. Other tenants continue.

The delays are kept in memory. A restarted worker, or another process, does not know them and retries the work
earlier, which is harmless.
"""

import logging
import time
from collections.abc import Callable, Collection, Hashable, Iterable
from typing import NamedTuple

from ...core.retries.retry import backoff
from ...db import transactions
from ...db.callbacks import savepoint_if_atomic
from ...db.reconnect import close_broken_connections
from ...db.tenancy import (
    ask_backend_for_partner,
    get_tenancy_backend,
    has_tenancy_backend,
    is_tenancy_backend_error,
    load_partner_ids,
)
from ...db.transactions import Tx

logger = logging.getLogger("webhooks_app.pipeline")

MAX_DELAY_SECONDS = 30.0
# A callback that takes a long time to fail blocks the worker. The tenant is then postponed for at least this
# multiple of the time that the call took.
DELAY_PER_BLOCKED_SECOND = 10


class _Failure(NamedTuple):
    since: float
    retry_at: float


class Backoff[K: Hashable]:
    """Tracks the keys, usually tenant IDs, for which one step of the pipeline has failed recently."""

    def __init__(self, step: str, *, min_delay: float = 1.0) -> None:
        self.min_delay = min_delay
        self._step = step
        self._failures: dict[K, _Failure] = {}

    def postponed(self) -> set[K]:
        """Return the keys that must not be retried yet."""
        if not self._failures:
            return set()
        now, failures = _now(), self._failures.copy()
        for key, failure in failures.items():
            if failure.retry_at < now - MAX_DELAY_SECONDS:
                self._failures.pop(key, None)
        return {key for key, failure in failures.items() if failure.retry_at > now}

    def postpone(self, key: K, *, blocked_seconds: float = 0.0) -> float:
        """Record a failure and return the delay in seconds."""
        now = _now()
        since = self._failures.get(key, _Failure(now, now)).since
        delay = backoff(now - since, minimum=self.min_delay, maximum=MAX_DELAY_SECONDS)
        delay = max(delay, DELAY_PER_BLOCKED_SECOND * blocked_seconds)
        self._failures[key] = _Failure(since, now + delay)
        return delay

    def look_up[V](self, alias: str, keys: Iterable[K], lookup: Callable[[K], V]) -> dict[K, V]:
        """Return `lookup(key)` by key, omitting postponed keys and those for which the TENANCY class fails.

        The lookups run in a savepoint, so that a failed query in the TENANCY class does not abort the
        transaction on `alias`.
        """
        if not has_tenancy_backend():
            return {key: lookup(key) for key in keys}
        remaining, results = list(set(keys) - self.postponed()), dict[K, V]()
        while remaining:
            try:
                with savepoint_if_atomic(alias):
                    while remaining:
                        key, started = remaining.pop(), time.monotonic()
                        results[key] = lookup(key)
                        self._failures.pop(key, None)
            except Exception as error:
                if not is_tenancy_backend_error(error):
                    raise
                self._report(key, error, blocked_seconds=time.monotonic() - started)
        return results

    def _report(self, key: K, error: Exception, *, blocked_seconds: float) -> None:
        traceback = None if key in self._failures else error
        delay = self.postpone(key, blocked_seconds=blocked_seconds)
        message = "The TENANCY class raised %s for %r during %s. The worker retries in %.0f s."
        logger.error(message, type(error).__name__, key, self._step, delay, exc_info=traceback)
        close_broken_connections()


def look_up_partners(tx: Tx, tenant_ids: Collection[str], delays: Backoff[str]) -> dict[str, str | None]:
    """Return the partner, or None, of each tenant. A tenant is omitted if its lookup fails."""
    if not has_tenancy_backend():
        return {**dict.fromkeys(tenant_ids), **load_partner_ids(tx, tenant_ids)}
    return delays.look_up(
        tx.alias, tenant_ids, lambda tenant_id: ask_backend_for_partner(get_tenancy_backend(), tenant_id)
    )


def _now() -> float:
    return transactions.parse_db_time(None).timestamp()
