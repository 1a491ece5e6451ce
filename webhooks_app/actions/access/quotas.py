"""Storage quotas: how many bytes customers may put into the database within a retention.

Each tenant and each partner has a token bucket in the table of the rate buckets. It holds what may still be
written, and refills over RETENTION_DAYS: what was written a retention ago is gone by then. Their keys pay
here: for events with their envelope, for all else by the row: deliveries, changes, and Idempotency-Keys. For
retries and long replies `pipeline.storage` charges whose webhook it is. The operator's keys, its staff and
the host's own `emit` have no quota.
"""

import logging
import math
import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from time import monotonic
from typing import Final

from django.db import Error, transaction
from django.db.models import F, QuerySet

from ... import conf
from ...core.rate import Rate, available
from ...core.ssrf import Target
from ...db import transactions
from ...db.transactions import reading
from ...destinations.network import check_endpoint_url, net_options
from ...exceptions import InvalidRequest, QuotaExceeded, TooManyRequests
from ...models import RateBucket
from ...pipeline.quotas import ROW, key_of, read_left, storage_rate
from .actor import Actor
from .loops import check_not_read

logger = logging.getLogger("webhooks_app.api")

OVERDRAFT: Final = 0.05
# More than an owner's keys write in changes, at the API's rate limits, while a request waits for a receiver.
AHEAD: Final = 1_024 * ROW
WARN_AT: Final = 0.8
# A row of the same table remembers a warning; prune removes it after a day, and with it the silence.
_WARNED: Final = "warned:"


@dataclass(frozen=True, slots=True)
class Quota:
    """Bytes that may be written for a tenant or partner in a retention, and how many of them are left."""

    limit: int
    left: int

    @property
    def used(self) -> float:
        """The share that is used; above 1 when it is overdrawn."""
        return 1 - self.left / self.limit


def charge(actor: Actor, size: int, *, overdraw: bool = False) -> Quota | None:
    """Take bytes from the quota of the actor's tenant or partner; None: it has no quota.

    Call it late in the transaction that writes them, for all others of the same owner wait for its end.

    Args:
        overdraw: a little more may be written than there is room for: whoever has used it up with events can
            still change, pause and delete webhooks.

    Raises QuotaExceeded when they do not fit; the caller's transaction must not commit then.
    """
    settings, rate = conf.current(), storage_rate()
    if actor.scope_id is None or rate is None or not size:
        return None
    limit = int(rate.burst)
    least = -OVERDRAFT * limit if overdraw else 0.0
    left, now = _take(key_of(actor.scope, actor.scope_id), rate, size, least)
    if left < least:
        raise QuotaExceeded(
            f"the {actor.scope}'s storage quota is {limit:,} bytes per {settings.RETENTION_DAYS} days, and "
            f"{size:,} more bytes would exceed it",
            retry_after=math.ceil((least - left) / rate.per_second),
        )
    quota = Quota(limit, int(left))
    if quota.used >= WARN_AT:
        _warn(actor, quota, now)
    return quota


def _take(key: str, rate: Rate, amount: float, least: float = 0.0) -> tuple[float, datetime]:
    """Take so much from a bucket if `least` is left in it then; return what is or would be left, and when."""
    now = transactions.db_now(conf.current().DATABASE)
    full = {"tokens": rate.burst, "updated_at": now}
    row, _ = _buckets().select_for_update(no_key=True).get_or_create(pk=key, defaults=full)
    # Whoever held the row may have read the clock later than this.
    now = max(now, row.updated_at)
    left = available(rate, row.tokens, row.updated_at, now) - amount
    if left >= least:
        _buckets().filter(pk=key).update(tokens=left, updated_at=now)
    return left, now


def check_room(actor: Actor) -> None:
    """Refuse now what would be refused once it was sent, and take nothing yet. Raises like `charge`."""
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        charge(actor, AHEAD, overdraw=True)
        transaction.set_rollback(True, using=alias)


def _warn(actor: Actor, quota: Quota, now: datetime) -> None:
    """Tell the log once a day."""
    alias, key = conf.current().DATABASE, _WARNED + key_of(actor.scope, str(actor.scope_id))
    if _buckets().get_or_create(pk=key, defaults={"tokens": 0, "updated_at": now})[1]:
        text = "%s %r has used %d %% of its storage quota (TENANT_STORAGE_BYTES)"
        tell = partial(logger.warning, text, actor.scope, actor.scope_id, quota.used * 100)
        transaction.on_commit(tell, using=alias, robust=True)


def quotas(scope: str, ids: Collection[str]) -> dict[str, Quota]:
    """Return the quotas of those tenants or partners for whom anything was written lately."""
    alias, rate = conf.current().DATABASE, storage_rate()
    if rate is None:
        return {}
    keys = {key_of(scope, each): each for each in ids}
    with reading(alias) as tx:
        left = read_left(tx, keys, transactions.db_now(alias))
    return {keys[key]: Quota(int(rate.burst), int(tokens)) for key, tokens in left.items()}


def owner_of(actor: Actor) -> str | None:
    """Return whose share a caller uses: all keys of a tenant or partner have one; None = the operator."""
    if actor.is_operator:
        return None
    return f"{actor.kind}:{actor.id}" if actor.scope_id is None else f"{actor.scope}:{actor.scope_id}"


class Places:
    """Some places of one kind; `full` tells those who get none why."""

    def __init__(self, full: str) -> None:
        self._full = full
        # The owner of each that is taken. A forked child has none of its parent's threads.
        self._taken: list[str] = []
        os.register_at_fork(after_in_child=self._taken.clear)

    @contextmanager
    def take(self, actor: Actor, most: int) -> Iterator[None]:
        """Hold one of `most` places. Raises TooManyRequests (`process`)."""
        owner = owner_of(actor) or f"{actor.kind}:{actor.id}"
        # First in, then counted: that needs no lock, though of two who want the last place none may get it.
        self._taken.append(owner)
        try:
            if len(self._taken) > most or self._taken.count(owner) > (most + 1) // 2:
                raise TooManyRequests(self._full, limit="process", retry_after=1)
            yield
        finally:
            self._taken.remove(owner)


# In seconds of waiting: three receivers that hang use it up, and half a thread may wait for ever.
BUDGET = Rate(per_second=0.5, burst=35.0)

_places = Places("too many requests are waiting for a receiver, a DNS server or the database")


@contextmanager
def waiting(actor: Actor, seconds: float) -> Iterator[None]:
    """Do inside what may take long, such as waiting for somebody else's machine, but at most so many seconds.

    Call it outside of a transaction.

    Raises TooManyRequests (`process`, `waiting`) when too many wait already.
    """
    if actor.is_operator and actor.kind == "system":
        # The project controls the concurrency of its own code. Simultaneous signups must not be throttled.
        yield
        return
    with _places.take(actor, conf.current().MAX_WAITING_REQUESTS), _budget(actor, seconds):
        yield


# Seconds: what a search may take, which reads up to millions of rows.
LONGEST_SEARCH: Final = 10.0


@contextmanager
def searching(actor: Actor, path: str) -> Iterator[None]:
    """Ask inside what the database may read very much for; charged like waiting for somebody else.

    Call it outside of a transaction.

    Raises InvalidRequest at `path` when it takes too long, and TooManyRequests like `waiting`.
    """
    with waiting(actor, LONGEST_SEARCH):
        try:
            with transactions.stopped_after(conf.current().DATABASE, LONGEST_SEARCH):
                yield
        except transactions.TookTooLong:
            told = "covers too many events to search in time; narrow the selection"
            raise InvalidRequest([(path, told)]) from None


def checked_url(actor: Actor, url: object) -> Target:
    """Check an endpoint's URL, which asks its name servers.

    Raises InvalidRequest like `check_endpoint_url`, Fault like `check_not_read`, and TooManyRequests like
    `waiting`.
    """
    with waiting(actor, net_options().dns_timeout):
        target = check_endpoint_url(url, by_customer=actor.scope != "platform")
    check_not_read(str(url))
    return target


@contextmanager
def _budget(actor: Actor, seconds: float) -> Iterator[None]:
    owner = owner_of(actor)
    if owner is None:
        yield
        return
    key = f"waiting:{owner}"
    with transaction.atomic(using=conf.current().DATABASE):
        left, _ = _take(key, BUDGET, seconds)
    if left < 0:
        raise TooManyRequests(
            "your recent requests spent too much time waiting for receivers, DNS servers or the database",
            limit="waiting",
            retry_after=math.ceil(-left / BUDGET.per_second),
        )
    started = monotonic()
    try:
        yield
    finally:
        # Less than nothing when it took longer than it may: then that is paid for as well.
        unused = seconds - (monotonic() - started)
        # It refills by itself: that is no reason to fail after what was done.
        with suppress(Error):
            _buckets().filter(pk=key).update(tokens=F("tokens") + unused)


def _buckets() -> QuerySet[RateBucket]:
    return RateBucket.objects.using(conf.current().DATABASE)
